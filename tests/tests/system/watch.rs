//! This file tests that a watch delivers every event from its start on, once and in log order, also
//! across failovers.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::{Client, Watched};
use epoch_proto::v1::{CloseRequest, Event};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::grants::JsonGrant;
use epoch_tests::raw_watch::RawWatch;
use epoch_tests::setting::setting;
use epoch_tests::{caller, eventually, scale, wait};
use tokio::sync::watch;
use tokio::task::JoinSet;

const PREFIX: &str = "busy/";
/// The scope whose grant is the last event.
const LAST: &str = "busy/last";
/// The scope whose holder's session expires.
const ABANDONED: &str = "busy/abandoned";
/// The memory limit for a node. A watch stores only its cursor, so a node stays far below this
/// limit.
const RESIDENT_BYTES_MAX: u64 = 256 << 20;

/// The kind and the epoch of each event, by scope.
type Timelines = BTreeMap<String, Vec<(String, u64)>>;

fn record(timelines: &mut Timelines, scope: &str, kind: &str, epoch: u64) {
    let timeline = timelines.entry(scope.to_owned()).or_default();
    timeline.push((kind.to_owned(), epoch));
}

/// Acquires and releases scopes under `prefix`, and counts the grants, until the counter's receiver
/// is dropped. The last grant is released by closing the session.
async fn work(client: Client, prefix: String, grants: watch::Sender<u64>) -> Result<Timelines> {
    let mut done = Timelines::new();
    let session_id = scale::open(&client, "worker").await?;
    for request_id in 1.. {
        let scope = format!("{prefix}/{}", request_id % 5);
        let epoch = scale::acquire(&client, &scope, &session_id, request_id).await?;
        record(&mut done, &scope, "granted", epoch);
        record(&mut done, &scope, "released", epoch);
        grants.send_modify(|count| *count += 1);
        if grants.is_closed() {
            break;
        }
        scale::release(&client, &scope, &session_id, epoch).await?;
        // Pace the work, because hundreds of watches multiply each event.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    client.close(CloseRequest { session_id }).await?;
    Ok(done)
}

fn digest(events: &[Event]) -> u64 {
    let mut hasher = DefaultHasher::new();
    events.hash(&mut hasher);
    hasher.finish()
}

/// Starts `count` watches, a hundred to a connection. Half use the client library, and half are raw
/// streams spread over the nodes. Each task returns the digest of its events.
async fn start_watches(cluster: &Cluster, count: u64) -> Result<JoinSet<Result<u64>>> {
    let mut readers = JoinSet::new();
    for _ in 0..count.div_ceil(100) {
        let (client, mut nodes) = (cluster.library_client()?, caller::channels(cluster)?);
        for _ in 0..50 {
            nodes.rotate_left(1);
            let mut raw = RawWatch::over(nodes.clone(), PREFIX).await?;
            readers.spawn(async move { Ok(digest(&raw.until(|it| it.scope == LAST).await?)) });
            let mut watch = client.watch(Watched::Prefix(PREFIX.into()), None).await?;
            readers.spawn(async move {
                let mut events: Vec<Event> = Vec::new();
                while events.last().is_none_or(|event| event.scope != LAST) {
                    events.push(watch.next().await?.into());
                }
                Ok(digest(&events))
            });
        }
    }
    Ok(readers)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_watch_delivers_every_event_once_across_failovers() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut reference = RawWatch::of(&cluster, PREFIX).await?;
    let readers = start_watches(&cluster, setting("EPOCH_WATCHERS", 200)?).await?;
    let (json, client) = (cluster.leader_client().await?, cluster.library_client()?);
    let mut done = Timelines::new();
    let session = json.open("gone", "3s").await?;
    let epoch = number(&json.acquire(ABANDONED, &session, 1).await?.ok()?, "epoch")?;
    record(&mut done, ABANDONED, "granted", epoch);
    record(&mut done, ABANDONED, "expired", epoch);

    let (counter, grants) = watch::channel(0);
    // No watch may deliver the events under `other`.
    let prefixes = (0..8)
        .map(|n| format!("{PREFIX}{n}"))
        .chain(["other".into()]);
    let workers = prefixes
        .map(|prefix| work(client.clone(), prefix, counter.clone()))
        .collect();
    for round in 0..=setting("EPOCH_ROUNDS", 1)? {
        if round > 0 {
            cluster.replace_leader().await?;
        }
        let so_far = *grants.borrow();
        eventually!(*grants.borrow() > so_far + 50);
    }
    drop(grants);
    done.extend(wait::all(workers).await?.into_iter().flatten());
    done.retain(|scope, _| scope.starts_with(PREFIX));
    eventually!(json.scope(ABANDONED).await?["held"] == false);
    let session = scale::open(&client, "last").await?;
    record(
        &mut done,
        LAST,
        "granted",
        scale::acquire(&client, LAST, &session, 1).await?,
    );

    let events = reference.until(|event| event.scope == LAST).await?;
    let mut delivered = Timelines::new();
    for event in &events {
        record(&mut delivered, &event.scope, &event.kind, event.epoch);
    }
    assert_eq!(delivered, done);
    let digests = wait::bounded("every watch has the last event", wait::all(readers)).await??;
    let expected = digest(&events);
    ensure!(digests.iter().all(|digest| *digest == expected));
    for id in cluster.ids() {
        ensure!(cluster.resident_bytes(id)? < RESIDENT_BYTES_MAX);
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_new_watch_on_a_lagging_follower_delivers_nothing_from_before_its_start() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    let cluster = cluster.started().await?;
    let [leader, lagging, _] = cluster.roles().await?;
    cluster.slow_disk(lagging, 200)?;
    let (json, node) = (cluster.client(leader)?, cluster.client(lagging)?);
    eventually!({
        JsonGrant::acquire(json, &uuid::Uuid::new_v4().to_string()).await?;
        cluster.applied(lagging).await? + 2 <= cluster.applied(leader).await?
    });

    let grant = JsonGrant::acquire(json, LAST).await?;
    let mut watch = RawWatch::over(vec![caller::channel(node.url())?], PREFIX).await?;
    grant.release(json).await?;
    let events = watch.until(|event| event.kind == "released").await?;
    ensure!(events.len() == 1, "{events:?}");
    Ok(())
}
