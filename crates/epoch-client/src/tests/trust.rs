//! A [`TrustFollower`] keeps its bundles fresh, and cannot be rolled back.

mod cut_off;
mod freeze;

use std::os::unix::fs::PermissionsExt as _;

use epoch_core::{
    Bundle, BundleKey, Claims, Fence, FirstTerms, GrantHash, RootKey, SignedBundle, SigningKey,
    StatementKind, TextKind, Validity,
};
use epoch_os::clock::unix_ms;
use tokio::runtime::Runtime;

use super::*;
use crate::trust::INTERVAL_MAX;
use crate::v1::BundleRequest;

const MAX_AGE: Duration = Duration::from_secs(600);
const LIFETIME_S: u64 = 86_400;

fn now_s() -> u64 {
    unix_ms() / 1_000
}

fn key(key_number: u8) -> SigningKey {
    SigningKey::from_seed(&[key_number; 32]).unwrap()
}

fn root(incarnation: u8) -> RootKey {
    let id = |last: u8| format!("018f4d1c-0000-7000-8000-0000000000{last:02x}");
    let cluster = id(10).parse().unwrap();
    let incarnation = id(incarnation).parse().unwrap();
    RootKey::from_seed(cluster, incarnation, &[100; 32]).unwrap()
}

/// Builds bundle keys from (node id, key number) pairs.
fn keys(of: &[(u64, u8)]) -> Vec<BundleKey> {
    let key = |(node, key_number): &(u64, u8)| BundleKey {
        node: *node,
        key: key(*key_number).verifying_key().clone(),
        since_s: 0,
    };
    of.iter().map(key).collect()
}

/// Builds an incarnation's first bundle, in which nodes 1, 2 and 3 have the keys 1, 2 and 3.
pub(super) fn first(incarnation: u8) -> SignedBundle {
    first_of(&root(incarnation), &[(1, 1), (2, 2), (3, 3)])
}

fn first_of(root: &RootKey, with: &[(u64, u8)]) -> SignedBundle {
    let terms = FirstTerms {
        issued_at_s: now_s(),
        lifetime_s: LIFETIME_S,
        max_age_s: MAX_AGE.as_secs(),
    };
    root.sign_first(terms, keys(with)).unwrap()
}

/// Builds the successor of `current`, with the keys in `with` and the signatures of two nodes.
fn next(current: &Bundle, with: &[(u64, u8)], signers: [u8; 2]) -> SignedBundle {
    let issued_at_s = current.terms().issued_at_s;
    let payload = current.next(issued_at_s, keys(with)).unwrap().to_json();
    let sign = |key_number| {
        let key = key(key_number);
        (key.id(), key.signature(TextKind::Bundle, &payload))
    };
    let signatures = signers.map(sign).to_vec();
    SignedBundle::from_parts(payload, signatures).unwrap()
}

/// Builds two consecutive bundles. In the second, node 1 has key 4 instead of key 1.
fn rotated() -> [SignedBundle; 2] {
    let first = first(1);
    let second = next(first.bundle(), &[(1, 4), (2, 2), (3, 3)], [1, 2]);
    [first, second]
}

pub(super) fn serve(node: &FakeNode, chain: &[&SignedBundle]) {
    let numbered = |signed: &&SignedBundle| (signed.bundle().rank().sequence, signed.to_text());
    node.script().bundles = chain.iter().map(numbered).collect();
}

fn for_an_hour(jti: &str) -> Validity {
    Validity {
        issued_at_s: now_s(),
        expires_at_s: now_s() + 3_600,
        jti: jti.to_owned(),
    }
}

/// Builds a certificate that key `key_number` signs. The time in its epoch is `ahead_ms` in the
/// future.
fn certificate(incarnation: u8, key_number: u8, ahead_ms: u64) -> String {
    let pin = root(incarnation).pin();
    let fence = Fence {
        incarnation: root(incarnation).incarnation(),
        epoch: Epoch::new((unix_ms() + ahead_ms) << 10).unwrap(),
        position: wire::position(Some(v1::Position::default())).unwrap(),
        grant: Some(epoch_core::Grant {
            holder: holder(),
            hash: GrantHash([7; 32]),
        }),
    };
    let claims = Claims::new(pin.cluster, scope("a/b"), fence, for_an_hour("c"));
    key(key_number).sign(&claims.unwrap()).unwrap()
}

async fn start(nodes: &[&FakeNode], settings: TrustSettings) -> TrustFollower {
    let started = TrustFollower::start(client(nodes), root(1).pin().into(), settings).await;
    started.unwrap()
}

/// Starts a node that serves `chain`, and a `TrustFollower` that fetches from that node.
async fn following(chain: &[&SignedBundle]) -> (FakeNode, TrustFollower) {
    let node = FakeNode::start();
    serve(&node, chain);
    let follower = start(&[&node], TrustSettings::default()).await;
    (node, follower)
}

fn fetches(node: &FakeNode) -> usize {
    node.count::<BundleRequest>()
}

fn sequence(follower: &TrustFollower) -> u64 {
    let trust = follower.verifier().trust().unwrap();
    trust.bundle().unwrap().rank().sequence
}

/// Returns why a certificate fails to verify now, or `None` if it verifies.
async fn rejection(follower: &TrustFollower, token: &str) -> Option<VerifyError> {
    follower.verify(token, unix_ms()).await.err()
}

#[tokio::test(start_paused = true)]
async fn an_unknown_key_triggers_a_fetch_after_which_the_old_key_no_longer_verifies() {
    let [old, new] = rotated();
    let (node, follower) = following(&[&old]).await;
    let before = certificate(1, 1, 0);
    assert_eq!(
        (rejection(&follower, &before).await, fetches(&node)),
        (None, 1)
    );
    serve(&node, &[&old, &new]);
    let verified = follower.verify(&certificate(1, 4, 0), unix_ms()).await;
    assert_eq!(verified.unwrap().scope().as_str(), "a/b");
    assert_eq!((fetches(&node), sequence(&follower)), (2, 2));
    let rejected = rejection(&follower, &before).await;
    assert!(matches!(rejected, Some(VerifyError::UnknownKey { .. })));
}

#[tokio::test(start_paused = true)]
async fn the_chain_is_fetched_every_few_seconds_until_the_last_handle_is_dropped() {
    let [old, new] = rotated();
    let (node, original) = following(&[&old]).await;
    let follower = original.clone();
    drop(original);
    serve(&node, &[&old, &new]);
    node.received::<BundleRequest>(5).await;
    assert_eq!(sequence(&follower), 2);
    for pair in node.timed::<BundleRequest>().windows(2) {
        let age = pair[1].0 - pair[0].0;
        assert!(age >= SECOND * 2 && age <= SECOND * 6, "{age:?}");
    }
    drop(follower);
    sleep(MAX_AGE * 5).await;
    assert_eq!(fetches(&node), 5);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_unknown_keys_causes_one_fetch_for_each_cool_down() {
    let (node, follower) = following(&[&first(1)]).await;
    let tokens: Vec<_> = (10..=u8::MAX)
        .map(|key_number| certificate(1, key_number, 0))
        .collect();
    for (pause, count) in [(Duration::ZERO, 1), (SECOND, 0), (REFETCH_AFTER_DEFAULT, 1)] {
        sleep(pause).await;
        let before = fetches(&node);
        let mut flood = JoinSet::new();
        for token in tokens.clone() {
            let follower = follower.clone();
            flood.spawn(async move { rejection(&follower, &token).await });
        }
        for rejected in flood.join_all().await {
            assert!(matches!(rejected, Some(VerifyError::UnknownKey { .. })));
        }
        assert_eq!(fetches(&node) - before, count);
    }
}

#[tokio::test(start_paused = true)]
async fn a_made_up_key_does_not_delay_the_fetch_after_a_restore() {
    let (node, follower) = following(&[&first(1)]).await;
    assert!(rejection(&follower, &certificate(1, 9, 0)).await.is_some());
    serve(&node, &[&first_of(&root(2), &[(1, 5)])]);
    let restored = certificate(2, 5, 0);
    let rejected = rejection(&follower, &restored).await;
    assert!(rejected.unwrap().is_undecided());
    sleep(SECOND).await;
    assert_eq!(rejection(&follower, &restored).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_node_is_skipped_for_the_next() {
    let [good, stale, other] = nodes();
    let [old, new] = rotated();
    serve(&stale, &[&old]);
    serve(&other, &[&old]);
    serve(&good, &[&old]);
    let follower = start(&[&good, &stale, &other], TrustSettings::default()).await;
    serve(&good, &[&old, &new]);
    // Only the newer bundle has this key. The fetch continues past a node that is behind.
    let newer = certificate(1, 4, 0);
    assert_eq!(rejection(&follower, &newer).await, None);
    stale.received::<BundleRequest>(fetches(&stale) + 2).await;

    // With every node rolled back, the known bundle stays and the fetches continue.
    serve(&good, &[&old]);
    good.received::<BundleRequest>(fetches(&good) + 4).await;
    assert_eq!(
        (rejection(&follower, &newer).await, sequence(&follower)),
        (None, 2)
    );
    assert!(rejection(&follower, &certificate(1, 1, 0)).await.is_some());

    // Failed fetches are retried soon, however long they have failed.
    sleep(MAX_AGE).await;
    let third = next(new.bundle(), &[(1, 5), (2, 2), (3, 3)], [4, 3]);
    serve(&good, &[&old, &new, &third]);
    sleep(INTERVAL_MAX).await;
    assert_eq!(sequence(&follower), 3);
}

#[tokio::test(start_paused = true)]
async fn without_nodes_it_has_no_bundle_at_first_and_later_keeps_its_last_until_that_expires() {
    let node = FakeNode::start();
    serve(&node, &[&first(1)]);
    node.reply::<BundleRequest>(&[Refuse(Reason::NoLeader)]);
    let follower = start(&[&node], TrustSettings::default()).await;
    let token = certificate(1, 2, 0);
    assert_eq!(
        rejection(&follower, &token).await,
        Some(VerifyError::NoBundle)
    );
    node.reply::<BundleRequest>(&[Serve, Refuse(Reason::NoLeader)]);
    sleep(INTERVAL_MAX).await;
    assert_eq!(sequence(&follower), 1);

    node.received::<BundleRequest>(fetches(&node) + 3).await;
    assert_eq!(rejection(&follower, &token).await, None);
    let later_ms = unix_ms() + (LIFETIME_S + 60) * 1_000;
    let expired = follower.verify(&token, later_ms).await;
    assert!(matches!(expired, Err(VerifyError::BundleExpired { .. })));
}

#[test]
fn a_follower_does_not_take_over_the_connections_of_a_client_whose_runtime_has_ended() {
    let elsewhere = Runtime::new().unwrap();
    let node = elsewhere.block_on(FakeNode::start_on_tcp());
    let [old, new] = rotated();
    serve(&node, &[&old]);
    let (client, follower) = Runtime::new().unwrap().block_on(async {
        let client = Client::connect([node.endpoint.clone()], Options::default()).unwrap();
        let started = TrustFollower::start(
            client.clone(),
            root(1).pin().into(),
            TrustSettings::default(),
        );
        (client, started.await.unwrap())
    });
    serve(&node, &[&old, &new]);
    // The unknown key causes a fetch.
    let rejected = elsewhere.block_on(rejection(&follower, &certificate(1, 4, 0)));
    assert_eq!(rejected, None);
    assert!(client.transport().last_pool().runtime_has_ended());
}

#[tokio::test(start_paused = true)]
async fn the_trust_file_prevents_a_rollback_by_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("trust.json");
    let settings = || TrustSettings {
        file: Some(file.clone()),
        ..TrustSettings::default()
    };
    let node = FakeNode::start();
    let [old, new] = rotated();
    serve(&node, &[&old, &new]);
    assert_eq!(sequence(&start(&[&node], settings()).await), 2);
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    serve(&node, &[&old]);
    let follower = start(&[&node], settings()).await;
    assert!(rejection(&follower, &certificate(1, 1, 0)).await.is_some());
    assert_eq!(rejection(&follower, &certificate(1, 4, 0)).await, None);
    let without_file = start(&[&node], TrustSettings::default()).await;
    assert_eq!((sequence(&follower), sequence(&without_file)), (2, 1));

    std::fs::write(&file, "{}").unwrap();
    let refused = TrustFollower::start(client(&[&node]), root(1).pin().into(), settings()).await;
    assert!(matches!(refused, Err(TrustFileError::Content { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_long_chain_is_read_in_pages_and_a_new_incarnation_with_lower_numbers_is_followed() {
    let mut chain = vec![first(1)];
    for key_number in 10..16 {
        let last = chain.last().unwrap().bundle();
        chain.push(next(last, &[(1, key_number), (2, 2), (3, 3)], [2, 3]));
    }
    let (node, follower) = following(&chain.iter().collect::<Vec<_>>()).await;
    assert_eq!((fetches(&node), sequence(&follower)), (4, 7));
    assert_eq!(client(&[&node]).bundles(2).await.unwrap().0, chain[2..]);

    serve(&node, &[&first(2)]);
    assert_eq!(rejection(&follower, &certificate(2, 1, 0)).await, None);
    assert_eq!(sequence(&follower), 1);
    let void = rejection(&follower, &certificate(1, 1, 0)).await;
    assert!(matches!(void, Some(VerifyError::IncarnationVoid { .. })));
}

#[tokio::test(start_paused = true)]
async fn an_operators_statement_allows_epochs_further_in_the_future() {
    let (node, follower) = following(&[&first(1)]).await;
    let ahead = certificate(1, 1, 3 * LIFETIME_S * 1_000);
    let rejected = rejection(&follower, &ahead).await;
    assert!(matches!(rejected, Some(VerifyError::EpochTooFar { .. })));
    let statement = |kind, jti| root(1).sign_statement(for_an_hour(jti), kind).unwrap();
    let seconds = 4 * LIFETIME_S;
    node.script().statements = vec![
        "garbage".to_owned(),
        statement(StatementKind::Clock, "a"),
        statement(StatementKind::MaxFuture { seconds }, "b"),
    ];
    node.received::<BundleRequest>(fetches(&node) + 1).await;
    assert_eq!(rejection(&follower, &ahead).await, None);
}

#[tokio::test(start_paused = true)]
async fn the_settings_for_signatures_and_audience_are_enforced() {
    let node = FakeNode::start();
    let token = certificate(1, 1, 0);
    serve(&node, &[&first(1)]);
    let settings = TrustSettings {
        signatures: 2,
        ..TrustSettings::default()
    };
    let rejected = rejection(&start(&[&node], settings).await, &token).await;
    let found = 1;
    let needed = 2;
    assert_eq!(
        rejected,
        Some(VerifyError::TooFewSignatures { found, needed })
    );

    let settings = TrustSettings {
        audience: Some("db".to_owned()),
        ..TrustSettings::default()
    };
    let rejected = rejection(&start(&[&node], settings).await, &token).await;
    assert!(matches!(
        rejected,
        Some(VerifyError::AudienceMissing { .. })
    ));
}

#[tokio::test(start_paused = true)]
async fn a_holder_soon_replaces_just_the_certificates_whose_key_has_left_the_bundle() {
    let (node, session) = node_and_session().await;
    let [first, second] = rotated();
    serve(&node, &[&first]);
    let signed = |key_number| certificate(1, key_number, 0);
    let quorum = format!("{},{}", signed(2), signed(1));
    let mut grants = Vec::new();
    for (name, certificate) in [("a", signed(1)), ("b", quorum), ("c", signed(2))] {
        node.script().certificate = certificate;
        grants.push(session.acquire(&scope(name)).await.unwrap());
    }
    settle().await;
    assert_eq!(node.count::<CertifyRequest>(), 0);

    let fresh = signed(4);
    node.script().certificate = fresh.clone();
    // A refresh that fails is repeated.
    node.reply::<CertifyRequest>(&[Refuse(Reason::Internal), Serve]);
    serve(&node, &[&first, &second]);
    sleep(SECOND * 11).await;
    let is_fresh = grants.iter().map(|grant| *grant.certificate() == fresh);
    assert_eq!(is_fresh.collect::<Vec<_>>(), [true, true, false]);
    settle().await;
    assert_eq!(
        node.each(|request: CertifyRequest| request.scope),
        ["a", "b", "a"]
    );

    grants.clear();
    let reads = node.count::<BundleRequest>();
    settle().await;
    assert_eq!(node.count::<BundleRequest>(), reads, "without grants");
}

#[tokio::test(start_paused = true)]
async fn a_rare_writer_gets_the_current_chain_even_after_a_restore() {
    let node = FakeNode::start();
    let client = client(&[&node]);
    let [old, rotated] = rotated();
    let restored = first(2);
    for chain in [&[&old][..], &[&restored], &[&old, &rotated]] {
        serve(&node, chain);
        let known = client.trust_chain().await;
        assert_eq!(known.bundles.iter().collect::<Vec<_>>(), chain);
        sleep(SECOND * 5).await;
    }
    node.script().statements = vec!["statement".to_owned()];
    assert_eq!(client.trust_chain().await.statements, ["statement"]);
}

#[tokio::test(start_paused = true)]
async fn a_frequent_writer_seldom_asks_for_the_chain_and_never_waits_for_it() {
    let node = FakeNode::start();
    let client = client(&[&node]);
    serve(&node, &[&first(1)]);
    let known = client.trust_chain().await;
    let write_for_ten_seconds = async || {
        for _ in 0..100 {
            let began = Instant::now();
            assert_eq!(client.trust_chain().await, known);
            assert_eq!(began.elapsed(), Duration::ZERO);
            sleep(SECOND / 10).await;
        }
    };
    write_for_ten_seconds().await;
    assert_eq!(fetches(&node), 3);
    node.reply::<BundleRequest>(&[Silence]);
    write_for_ten_seconds().await;
    write_for_ten_seconds().await;
}
