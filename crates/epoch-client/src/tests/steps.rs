//! A grant that spans steps: detach, resume and release.

use super::*;
use crate::v1::{PutRecordRequest, ResumeRequest};

const SESSION_ID: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.7.0";
const CLOSED: Option<GrantLoss> = Some(GrantLoss::Session(Loss::Closed));

fn handle_at(epoch: u64) -> GrantHandle {
    let epoch = Epoch::new(epoch).unwrap();
    GrantHandle::new(SESSION_ID.parse().unwrap(), scope("s"), epoch, vec![], 1)
}

/// A node that resumes the scope `s` at epoch 42, and its client.
fn node_and_client() -> (FakeNode, Client) {
    let node = FakeNode::start();
    node.script().epoch = 42;
    let client = client(&[&node]);
    (node, client)
}

async fn hold(client: &Client, options: OpenOptions) -> Grant {
    let acquire = client.hold(&scope("s"), &holder(), options);
    acquire.send().await.unwrap()
}

fn first() -> Step {
    Step::new(StepNumber::FIRST)
}

async fn resume(client: &Client) -> Grant {
    client.resume_step(&handle_at(42), first()).await.unwrap()
}

/// Checks that the client sends no more keepalives, and has given nothing back.
async fn assert_left_alone(node: &FakeNode) {
    let keepalives = node.count::<KeepAliveRequest>();
    settle().await;
    assert_eq!(node.count::<KeepAliveRequest>(), keepalives);
    assert_eq!(node.count::<CloseRequest>(), 0);
    assert_eq!(node.count::<ReleaseRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn each_end_of_a_step_sends_one_last_keepalive_and_gives_nothing_back() {
    for end in ["first detach", "detach", "drop", "shutdown"] {
        let (node, client) = node_and_client();
        let grant = match end {
            "first detach" => hold(&client, OpenOptions::new(TTL)).await,
            _ => resume(&client).await,
        };
        settle().await;
        // A regular keepalive is due at this very moment.
        sleep(Duration::from_millis(1)).await;
        let keepalives = node.count::<KeepAliveRequest>();
        match end {
            "drop" => drop(grant),
            "shutdown" => {
                client.shutdown().await.unwrap();
                assert_eq!(grant.loss(), CLOSED);
            }
            _ => assert_eq!(grant.handle().unwrap(), grant.detach().await.unwrap()),
        }
        client.finish_closes().await.unwrap();
        assert_eq!(node.count::<KeepAliveRequest>(), keepalives + 1, "{end}");
        assert_left_alone(&node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_clone_of_a_detached_grant_is_renewed_and_a_shutdown_does_not_release_it() {
    let (node, client) = node_and_client();
    let grant = hold(&client, OpenOptions::new(TTL)).await;
    grant.clone().detach().await.unwrap();
    settle().await;
    assert!(!grant.is_lost());
    client.shutdown().await.unwrap();
    drop(grant);
    assert_left_alone(&node).await;
}

#[tokio::test(start_paused = true)]
async fn a_detach_fails_only_if_its_keepalive_finds_the_session_gone() {
    for (reply, detaches) in [(Silence, true), (Refuse(Reason::SessionExpired), false)] {
        let (node, client) = node_and_client();
        let grant = hold(&client, OpenOptions::new(TTL)).await;
        node.reply::<KeepAliveRequest>(&[reply]);
        let detached = timeout(DEADLINE_DEFAULT / 2, grant.detach()).await;
        assert_eq!(detached.unwrap().is_ok(), detaches);
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_with_a_stall_limit_a_key_or_a_sibling_has_no_handle() {
    let (_node, client) = node_and_client();
    let plain = || OpenOptions::new(TTL);
    let key = Thumbprint::from_bytes([1; 32]);
    let stalling = hold(&client, plain().with_stall_limit(TTL)).await;
    let bound = hold(&client, plain().with_holder_key(key)).await;
    let first = hold(&client, plain()).await;
    let _second = first.session().acquire(&scope("t")).await.unwrap();
    for (grant, why) in [(stalling, "stall"), (bound, "key"), (first, "other scopes")] {
        let error = grant.detach().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Usage);
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_has_the_options_the_handle_and_the_run_of_the_acquire_and_a_task_of_its_own() {
    let (node, client) = node_and_client();
    let audience = ["db".to_owned()];
    let acquire = client.hold(&scope("s"), &holder(), OpenOptions::new(TTL));
    let acquired = acquire
        .audience(&audience)
        .signatures(2)
        .send()
        .await
        .unwrap();
    let run_id = acquired.run_id();
    let handle = acquired.detach().await.unwrap();
    node.script().epoch = 43;
    let grant = client.resume_step(&handle, first()).await.unwrap();
    let options = node.each(|request: ResumeRequest| (request.audience, request.signatures));
    assert_eq!(options, [(audience.to_vec(), 2)]);
    assert_eq!(grant.epoch().get(), 43);
    assert_eq!(grant.holder().as_str(), "first-step");
    assert_eq!(grant.session().ttl(), TTL);
    assert_eq!(grant.handle().unwrap(), handle);
    assert_eq!(grant.run_id(), run_id);
    assert_eq!(grant.task().unwrap().as_str(), format!("{run_id}/1"));
    assert_eq!(node.count::<OpenRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn resuming_a_lost_grant_fails_and_acquires_nothing() {
    for reason in [Reason::SessionExpired, Reason::EpochSuperseded] {
        let (node, client) = node_and_client();
        node.reply::<ResumeRequest>(&[Refuse(reason)]);
        let error = client
            .resume_step(&handle_at(42), first())
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused(reason));
        assert!(error.to_string().contains("another principal"), "{error}");
        assert_left_alone(&node).await;
        assert_eq!(node.count::<OpenRequest>(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_resume_whose_certificate_takes_most_of_the_ttl_starts_with_a_fresh_lease() {
    let (node, client) = node_and_client();
    node.reply::<ResumeRequest>(&[Late(9_000)]);
    assert!(resume(&client).await.session().left() > TTL / 2);
}

#[tokio::test(start_paused = true)]
async fn steps_of_one_client_end_in_any_order_and_leave_the_others_renewed() {
    let (node, client) = node_and_client();
    let acquired = hold(&client, OpenOptions::new(TTL)).await;
    let handle = acquired.handle().unwrap();
    let step = async || client.resume_step(&handle, first()).await.unwrap();
    let (dropped, left, last) = tokio::join!(step(), step(), step());
    acquired.detach().await.unwrap();
    drop(dropped);
    left.session().leave_to_expire();
    settle().await;
    assert!(!last.is_lost());

    drop(last);
    let next = step().await;
    settle().await;
    assert!(!next.is_lost());
    assert_eq!(node.count::<CloseRequest>(), 0);
    assert_eq!(node.count::<ReleaseRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_step_resumes_beside_one_whose_lease_has_lapsed() {
    let (node, _client) = node_and_client();
    let clock = SuspendableClock::default();
    let client = client_with(&[&node], clock.options());
    let lapsed = resume(&client).await;
    clock.suspend(TTL);
    let next = resume(&client).await;
    assert_eq!(lapsed.loss(), Some(GrantLoss::Session(Loss::Lapsed)));
    drop(lapsed);
    settle().await;
    assert!(!next.is_lost());
}

#[tokio::test(start_paused = true)]
async fn a_notice_reaches_every_step_of_its_epoch_at_once_and_no_step_of_the_next() {
    let (node, client) = node_and_client();
    let earlier = [resume(&client).await, resume(&client).await];
    node.script().epoch = 43;
    let newer = resume(&client).await;
    sleep(Duration::from_millis(1)).await;
    node.reply::<ResumeRequest>(&[Refuse(Reason::AttemptReplaced)]);
    node.notify_loss(SESSION_ID, "s", 42).await;
    for step in earlier {
        timeout(SECOND, step.lost()).await.unwrap();
        assert_eq!(step.loss(), Some(GrantLoss::Superseded));
        let reason = step.check().unwrap_err().reason();
        assert_eq!(reason, Some(Reason::AttemptReplaced));
    }
    settle().await;
    assert!(!newer.is_lost());
}

#[tokio::test(start_paused = true)]
async fn a_step_follows_to_a_higher_epoch_after_a_notice_or_a_refusal_and_repeats_its_write() {
    let (node, client) = node_and_client();
    let step = resume(&client).await;
    let lost = step.lost_token();
    sleep(Duration::from_millis(1)).await;
    node.script().epoch = 43;
    node.notify_loss(SESSION_ID, "s", 42).await;
    step.moved_above(Epoch::new(42).unwrap()).await.unwrap();

    node.script().epoch = 44;
    node.reply::<PutRecordRequest>(&[Refuse(Reason::EpochSuperseded), Serve]);
    step.put_record("x", RecordOptions::default())
        .await
        .unwrap();
    assert_eq!(node.each(|put: PutRecordRequest| put.epoch), [43, 44]);
    // A refusal of an epoch that the step has left needs no call.
    step.follow(Epoch::new(43).unwrap()).await.unwrap();
    let resumes = node.each(|resume: ResumeRequest| (resume.request_id, resume.follow));
    let id = resumes[0].0;
    assert_eq!(resumes, [(id, false), (id, true), (id, true)]);
    assert!(!lost.is_cancelled());

    // If a resource refuses the current epoch, there is nothing to follow to.
    step.follow(step.epoch()).await.unwrap_err();
    assert!(lost.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn the_answer_to_an_ended_steps_keepalive_does_not_renew_the_next_step() {
    let (node, client) = node_and_client();
    // Another session keeps the stream open between the steps.
    let _other = open(&client).await;
    // Each step sends one keepalive alone, and the next on the stream.
    let replies = vec![Serve, Late(1_500), Serve, Silence];
    node.script()
        .keepalives_of
        .insert(SESSION_ID.to_owned(), replies);
    let ended = resume(&client).await;
    sleep(Duration::from_millis(1)).await;
    ended.session().leave_to_expire();
    node.reply::<ResumeRequest>(&[Late(1_000)]);
    let next = resume(&client).await;
    let left = next.session().left();
    sleep(SECOND).await;
    assert!(next.session().left() <= left - SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_release_by_handle_stops_this_clients_steps_before_the_cluster_answers() {
    let (node, client) = node_and_client();
    let steps = [resume(&client).await, resume(&client).await];
    node.reply::<CloseRequest>(&[Late(500)]);
    let release = tokio::spawn(async move { client.release_grant(&handle_at(42)).await });
    node.received::<CloseRequest>(1).await;
    assert!(steps.iter().all(|step| step.loss() == CLOSED));
    assert!(release.await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_left_to_expire_is_lost_at_once_and_never_closed() {
    let (node, client) = node_and_client();
    let grant = hold(&client, OpenOptions::new(TTL)).await;
    settle().await;
    grant.session().leave_to_expire();
    assert_eq!(grant.loss(), CLOSED);
    assert_left_alone(&node).await;
    grant.session().close().await.unwrap_err();
    client.shutdown().await.unwrap();
    drop(grant);
    assert_left_alone(&node).await;
}
