//! Grants: releases, certificate refreshes, records and transfers.

use super::*;
use crate::v1::{DeleteRecordRequest, TransferRequest};

const LIFETIME: Duration = Duration::from_secs(240);

fn released(node: &FakeNode) -> Vec<u64> {
    node.each(|request: ReleaseRequest| request.epoch)
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_clone_releases_the_scope_and_leaves_the_session_open() {
    let (node, session, grant) = node_and_grant().await;
    let clone = grant.clone();
    let lost = grant.lost_token();
    drop(grant);
    settle().await;
    assert!(released(&node).is_empty());
    drop(clone);
    assert!(lost.is_cancelled());
    settle().await;
    assert_eq!(released(&node), [42]);
    assert_eq!(session.loss(), None);
}

#[tokio::test(start_paused = true)]
async fn a_kept_grant_is_not_released_and_still_signals_its_loss() {
    let (node, session, grant) = node_and_grant().await;
    let lost = grant.lost_token();
    grant.keep();
    settle().await;
    assert!(released(&node).is_empty());
    assert!(!lost.is_cancelled());
    session.close().await.unwrap();
    assert!(lost.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn the_drop_repeats_a_release_only_if_it_was_abandoned_or_failed() {
    for (reply, releases) in [(Serve, 1), (Silence, 2), (Refuse(Reason::Internal), 2)] {
        let (node, _session, grant) = node_and_grant().await;
        node.reply::<ReleaseRequest>(&[reply, Serve]);
        let result = timeout(SECOND, grant.release()).await;
        assert_eq!(matches!(result, Ok(Ok(true))), releases == 1);
        assert_eq!(grant.loss(), Some(GrantLoss::Released));
        drop(grant);
        settle().await;
        assert_eq!(released(&node), vec![42; releases], "{reply:?}");
    }
}

/// Returns a second handle to the grant that `node_and_grant` made.
async fn adopt_again(node: &FakeNode, session: &Session) -> Grant {
    node.script().grants = vec![session_grant("s", 42)];
    session.adopt(&scope("s")).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn dropping_a_given_up_handle_leaves_its_successor_alone() {
    let (node, session, grant) = node_and_grant().await;
    node.reply::<ReleaseRequest>(&[Refuse(Reason::Internal)]);
    grant.release().await.unwrap_err();
    let again = adopt_again(&node, &session).await;
    drop(grant);
    settle().await;
    assert_eq!((again.loss(), released(&node)), (None, vec![42]));
}

#[tokio::test(start_paused = true)]
async fn a_release_that_takes_effect_late_ends_a_handle_adopted_meanwhile() {
    let (node, session, grant) = node_and_grant().await;
    node.reply::<ReleaseRequest>(&[Silence, Serve]);
    let releasing = tokio::spawn(async move { grant.release().await });
    node.received::<ReleaseRequest>(1).await;
    let again = adopt_again(&node, &session).await;
    assert_eq!(again.loss(), None);
    assert!(releasing.await.unwrap().unwrap());
    assert_eq!(again.loss(), Some(GrantLoss::Released));
}

/// Acquires a grant with the certificate `first`. The node will return the certificate `second` for
/// a refresh.
async fn certified(replies: &[FakeReply]) -> (FakeNode, Grant) {
    let (node, session) = node_and_session().await;
    node.reply::<CertifyRequest>(replies);
    node.script().certificate = certificate_for(LIFETIME, "first");
    let grant = session.acquire(&scope("s")).await.unwrap();
    node.script().certificate = certificate_for(LIFETIME, "second");
    (node, grant)
}

#[tokio::test(start_paused = true)]
async fn each_certificate_is_refreshed_before_it_expires_despite_failures() {
    let failed = Refuse(Reason::Internal);
    let (node, grant) = certified(&[Serve, Serve, failed, failed, failed, Serve]).await;
    for (calls, name) in [(1, "second"), (2, "third"), (6, "fourth")] {
        let began = Instant::now();
        let fresh = certificate_for(LIFETIME, name);
        node.script().certificate = fresh.clone();
        node.received::<CertifyRequest>(calls).await;
        assert_eq!(*grant.certificate(), *fresh);
        let age = began.elapsed();
        assert!(age >= LIFETIME * 3 / 4 && age < LIFETIME, "{age:?}");
    }
    assert_eq!(grant.loss(), None);
}

#[tokio::test(start_paused = true)]
async fn a_superseded_refresh_loses_the_grant_and_no_further_call_is_made_under_it() {
    let (node, grant) = certified(&[Refuse(Reason::EpochSuperseded), Serve]).await;
    grant.lost().await;
    sleep(LIFETIME * 2).await;
    // The node would serve all of these.
    let refused = ErrorKind::Refused(Reason::EpochSuperseded);
    assert_eq!(kind(grant.certify().await), refused);
    let written = grant.put_record("x", RecordOptions::default()).await;
    assert_eq!(kind(written), refused);
    assert_eq!(kind(grant.transfer(&grant.session().hash()).await), refused);
    assert_eq!(kind(grant.release().await), refused);
    assert_eq!(grant.loss(), Some(GrantLoss::Superseded));
    assert_eq!(grant.session().loss(), None);
    assert_eq!(*grant.certificate(), *certificate_for(LIFETIME, "first"));
    assert_eq!(node.count::<CertifyRequest>(), 1);
    assert_eq!(node.count::<AcquireRequest>(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_released_grant_is_not_refreshed() {
    let (node, grant) = certified(&[Serve]).await;
    grant.release().await.unwrap();
    sleep(LIFETIME * 2).await;
    assert_eq!(node.count::<CertifyRequest>(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_record_is_written_under_the_grants_epoch_with_one_intent_for_all_attempts() {
    let (node, _session, grant) = node_and_grant().await;
    node.reply::<PutRecordRequest>(&[Refuse(Reason::NoQuorum), Serve]);
    let written = grant.put_record("step 3", RecordOptions::default()).await;
    assert_eq!(written.unwrap().revision, 7);
    let puts = node.requests::<PutRecordRequest>();
    assert_eq!(puts, [puts[0].clone(), puts[0].clone()]);
    assert!(puts[0].intent_id.is_some());
    assert_eq!((puts[0].epoch, &puts[0].value[..]), (42, &b"step 3"[..]));

    let options = RecordOptions {
        expected_revision: Some(7),
        intent_id: Some("end".parse().unwrap()),
    };
    assert!(grant.delete_record(options).await.unwrap().deleted);
    let deletes = node.requests::<DeleteRecordRequest>();
    assert_eq!(deletes[0].expected_revision, Some(7));
    assert_eq!(deletes[0].intent_id.as_deref(), Some("end"));

    let record = client(&[&node]).get_record(&scope("s")).await.unwrap();
    assert_eq!(record.value.unwrap(), b"stored");
    assert_eq!((record.revision, record.epoch), (7, Some(grant.epoch())));
}

#[tokio::test(start_paused = true)]
async fn queued_record_writes_fail_together_but_only_if_none_is_answered() {
    let (node, _session, grant) = node_and_grant().await;
    let grant = Arc::new(grant);
    let put = |_| {
        let grant = Arc::clone(&grant);
        async move { grant.put_record("x", RecordOptions::default()).await }
    };
    let write = |count: u32| (0..count).map(put).collect::<JoinSet<_>>().join_all();
    node.reply::<PutRecordRequest>(&[Late(500); 100]);
    assert!(write(100).await.iter().all(Result::is_ok));

    node.reply::<PutRecordRequest>(&[Silence; 100]);
    let failures = write(9).await.into_iter().map(Result::unwrap_err);
    // The second write may get its turn just before the deadline.
    let sent = failures.filter(Error::outcome_unknown).count();
    assert!((1..=2).contains(&sent), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_refused_call_loses_the_grant_or_the_session_only_if_its_reason_says_so() {
    let expired = Some(GrantLoss::Session(Loss::Expired));
    for (reason, grant_loss, session_loss) in [
        (Reason::RevisionMismatch, None, None),
        (Reason::EpochSuperseded, Some(GrantLoss::Superseded), None),
        (Reason::SessionExpired, expired, Some(Loss::Expired)),
    ] {
        for call in ["put", "delete", "certify"] {
            let (node, session, grant) = node_and_grant().await;
            node.reply::<PutRecordRequest>(&[Refuse(reason)]);
            node.reply::<DeleteRecordRequest>(&[Refuse(reason)]);
            node.reply::<CertifyRequest>(&[Refuse(reason)]);
            let refused = match call {
                "put" => kind(grant.put_record("x", RecordOptions::default()).await),
                "delete" => kind(grant.delete_record(RecordOptions::default()).await),
                _ => kind(grant.certify().await),
            };
            assert_eq!(refused, ErrorKind::Refused(reason));
            assert_eq!((grant.loss(), session.loss()), (grant_loss, session_loss));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_loses_the_grant_unless_it_is_definitely_refused_and_may_be_repeated() {
    let transferred = Some(GrantLoss::Transferred);
    for (reply, loss) in [
        (Refuse(Reason::GrantLimit), None),
        (Refuse(Reason::Internal), transferred),
        (Silence, transferred),
    ] {
        let (node, session, grant) = node_and_grant().await;
        node.reply::<TransferRequest>(&[reply, Serve]);
        let to = session.hash();
        let first = timeout(SECOND, grant.transfer(&to)).await;
        assert!(!matches!(first, Ok(Ok(_))));
        assert_eq!(grant.loss(), loss, "{reply:?}");
        assert_eq!(grant.transfer(&to).await.unwrap().get(), 43);
        assert_eq!(grant.loss(), transferred);
        assert_eq!(node.requests::<TransferRequest>()[1].to, to.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_ttl_that_the_node_ignores_is_an_error() {
    let (node, _session, grant) = node_and_grant().await;
    let ttl = Duration::from_secs(60);
    let written = grant
        .put_record_with_ttl("x", ttl, RecordOptions::default())
        .await;
    assert_eq!(written.unwrap_err().reason(), Some(Reason::Unimplemented));
    assert_eq!(node.count::<PutRecordRequest>(), 1);
}
