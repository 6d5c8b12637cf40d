//! A grant that spans steps: detach, resume and release.

use super::*;

const SESSION_ID: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.7.0";
const CLOSED: Option<GrantLoss> = Some(GrantLoss::Session(Loss::Closed));

/// An unsigned certificate of the scope `s`, with all the claims of a real one.
fn certificate_at(epoch: u64) -> String {
    let id = "018f4d1c-0000-7000-8000-00000000000a";
    let claims = serde_json::json!({
        "iss": format!("epochd:{id}"), "sub": "first-step", "iat": 0, "exp": 43_200, "jti": "j",
        "fence": {
            "scope": "s", "incarnation": id, "epoch": epoch, "grant": "A".repeat(43),
            "group": 0, "term": 1, "leader": 1, "index": 9, "offset": 0,
        },
    });
    let payload = URL_SAFE_NO_PAD.encode(claims.to_string());
    format!("header.{payload}.signature")
}

fn handle_at(epoch: u64) -> GrantHandle {
    let epoch = Epoch::new(epoch).unwrap();
    GrantHandle::new(SESSION_ID.parse().unwrap(), scope("s"), epoch, vec![], 1)
}

/// A node that certifies the scope `s` at epoch 42, and its client.
fn node_and_client() -> (FakeNode, Client) {
    let node = FakeNode::start();
    node.script().certificate = certificate_at(42);
    let client = client(&[&node]);
    (node, client)
}

async fn hold(client: &Client, options: OpenOptions) -> Grant {
    let acquire = client.hold(&scope("s"), &holder(), options);
    acquire.send().await.unwrap()
}

async fn resume(client: &Client) -> Grant {
    client.resume_grant(&handle_at(42)).await.unwrap()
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
async fn a_resume_certifies_with_the_options_of_the_acquire_and_reads_the_claims() {
    let (node, client) = node_and_client();
    let audience = ["db".to_owned()];
    let acquire = client.hold(&scope("s"), &holder(), OpenOptions::new(TTL));
    let first = acquire.audience(&audience).signatures(2).send().await;
    let handle = first.unwrap().detach().await.unwrap();
    let grant = client.resume_grant(&handle).await.unwrap();
    let options = node.each(|request: CertifyRequest| (request.audience, request.signatures));
    assert_eq!(options, [(audience.to_vec(), 2)]);
    assert_eq!(grant.holder().as_str(), "first-step");
    assert_eq!(grant.position().index, 9);
    assert_eq!(grant.session().ttl(), TTL);
    assert_eq!(grant.handle().unwrap(), handle);
    assert_eq!(node.count::<OpenRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn resuming_a_lost_grant_fails_and_acquires_nothing() {
    for reason in [Reason::SessionExpired, Reason::EpochSuperseded] {
        let (node, client) = node_and_client();
        node.reply::<CertifyRequest>(&[Refuse(reason)]);
        let error = client.resume_grant(&handle_at(42)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused(reason));
        assert!(error.to_string().contains("another principal"), "{error}");
        assert_left_alone(&node).await;
        assert_eq!(node.count::<OpenRequest>(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_resume_whose_certificate_takes_most_of_the_ttl_starts_with_a_fresh_lease() {
    let (node, client) = node_and_client();
    node.reply::<CertifyRequest>(&[Late(9_000)]);
    assert!(resume(&client).await.session().left() > TTL / 2);
}

#[tokio::test(start_paused = true)]
async fn steps_of_one_client_end_in_any_order_and_leave_the_others_renewed() {
    let (node, client) = node_and_client();
    let first = hold(&client, OpenOptions::new(TTL)).await;
    let handle = first.handle().unwrap();
    let step = async || client.resume_grant(&handle).await.unwrap();
    let (dropped, left, last) = tokio::join!(step(), step(), step());
    first.detach().await.unwrap();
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
    let older = [resume(&client).await, resume(&client).await];
    node.script().certificate = certificate_at(43);
    let newer = client.resume_grant(&handle_at(43)).await.unwrap();
    sleep(Duration::from_millis(1)).await;
    node.notify_loss(SESSION_ID, "s", 42).await;
    for step in older {
        assert_eq!(step.loss(), Some(GrantLoss::Superseded));
    }
    settle().await;
    assert!(!newer.is_lost());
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
    node.reply::<CertifyRequest>(&[Late(1_000)]);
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
