//! However often the leader changes, live sessions survive and dead ones expire within the
//! documented bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use epoch_client::Grant;
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::{Cluster, LeaderChange, text};
use epoch_tests::load::Load;
use epoch_tests::raw_watch::RawWatch;
use epoch_tests::setting::setting;
use epoch_tests::{grants, seed, wait};
use rand::RngExt as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

const TTL_MS: u64 = 5_000;
const TTL: Duration = Duration::from_millis(TTL_MS);

/// Opens `count` sessions that keep themselves alive, spread over eight clients. Each session holds
/// one scope.
async fn live_grants(cluster: &Cluster, count: usize) -> Result<Vec<Grant>> {
    let clients: Vec<_> = (0..8)
        .map(|_| cluster.library_client())
        .collect::<Result<_>>()?;
    let mut opening = JoinSet::new();
    for (number, client) in (0..count).zip(clients.into_iter().cycle()) {
        opening.spawn(async move {
            let session = client.open_session(&"live".parse()?, TTL).await?;
            Ok(session.acquire(&format!("live/{number}").parse()?).await?)
        });
    }
    wait::all(opening).await
}

/// Checks that neither the clients nor the cluster have lost any of the grants.
async fn check_held(cluster: &Cluster, live: &[Grant]) -> Result<()> {
    let held = grants::held(&cluster.leader_client().await?, "live/").await?;
    for grant in live {
        let (scope, epoch) = (grant.scope().as_str(), grant.epoch().get());
        assert_eq!(
            (grant.loss(), held.get(scope)),
            (None, Some(&epoch)),
            "{scope}"
        );
    }
    Ok(())
}

/// Acquires a scope in a session that gets no keepalives. Returns the time at which the opening of
/// the session was acknowledged, in milliseconds since 1970.
async fn abandon(cluster: &Cluster, scope: &str) -> Result<u64> {
    let client = cluster.leader_client().await?;
    let session = client.open("dead", &format!("{TTL_MS}ms")).await?;
    let opened_ms = unix_ms();
    client.acquire(scope, &session, 1).await?.ok()?;
    Ok(opened_ms)
}

/// Returns the times of the first `count` expiries, by scope.
async fn expiries(mut watch: RawWatch, count: u64) -> Result<BTreeMap<String, u64>> {
    let mut expiries = BTreeMap::new();
    while u64::try_from(expiries.len())? < count {
        let events = watch.next().await?.into_iter();
        let expired = events.filter(|event| event.kind == "expired");
        expiries.extend(expired.map(|event| (event.scope, event.time_ms)));
    }
    Ok(expiries)
}

/// Returns the times at which any node has logged `message`, in milliseconds since 1970.
fn logged_ms(cluster: &Cluster, message: &str) -> Result<Vec<u64>> {
    let mut times = Vec::new();
    for id in cluster.ids() {
        let lines = cluster.log(id)?;
        for line in lines.iter().filter(|line| line["message"] == message) {
            let time = humantime::parse_rfc3339(text(line, "timestamp")?)?;
            times.push(time.duration_since(UNIX_EPOCH)?.as_millis().try_into()?);
        }
    }
    Ok(times)
}

/// Returns the spans in which no leader served. Each span begins when the test ends a leadership
/// (`ended_ms`), or when a leader gives up because a restarted node is not back yet.
fn leaderless_spans(cluster: &Cluster, mut ended_ms: Vec<u64>) -> Result<Vec<(u64, u64)>> {
    let served_ms: BTreeSet<_> = logged_ms(cluster, "serving")?.into_iter().collect();
    // Check that the leaders have logged "serving". Without those lines, the whole run would count
    // as one leaderless span, and an expiry at any time would pass the test.
    ensure!(served_ms.len() >= ended_ms.len(), "leaders went unlogged");
    ended_ms.extend(logged_ms(cluster, "no longer leading")?);
    ended_ms.sort_unstable();
    let until = |from: u64| served_ms.range(from..).next().copied().unwrap_or(u64::MAX);
    let mut spans: Vec<_> = ended_ms
        .into_iter()
        .map(|from| (from, until(from)))
        .collect();
    spans.dedup_by_key(|(_, until)| *until);
    Ok(spans)
}

/// The leader changes every second or two, until the last dead session has expired.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn dead_sessions_expire_within_two_ttls_however_often_the_leader_changes() -> Result<()> {
    use LeaderChange::{Kill, Terminate, Transfer};
    let dead = setting("EPOCH_DEAD_HOLDERS", 2)?;
    let mut random = seed::rng(u64::MAX)?;
    // The test kills one node while another is starting, so starts must be quick. Without frequent
    // snapshots, replaying the log could take a whole TTL.
    let mut cluster = Cluster::start_with(&["--snapshot-log-bytes", "262144"]).await?;
    let load = Load::start(&cluster, 8, 1_000).await?;
    let live = live_grants(&cluster, 20).await?;
    let expiries = tokio::spawn(expiries(RawWatch::of(&cluster, "dead/").await?, dead));
    let (mut opened, mut ended_ms) = (Vec::new(), Vec::new());
    // Allow up to twenty extra leader changes, which take far longer than a dead session may take
    // to expire.
    for (number, how) in (0..dead + 20).zip([Kill, Transfer, Terminate].into_iter().cycle()) {
        if number < dead {
            let scope = format!("dead/{number}");
            opened.push((abandon(&cluster, &scope).await?, scope));
        }
        sleep(Duration::from_millis(random.random_range(1_000..=2_000))).await;
        if expiries.is_finished() {
            break;
        }
        let old = cluster.leader().await?;
        ended_ms.push(unix_ms());
        cluster.change_leader(how).await?;
        if !cluster.is_running(old)? {
            cluster.start_node(old)?;
        }
    }
    let expiries = wait::bounded("the dead sessions have expired", expiries).await???;
    let leaderless = leaderless_spans(&cluster, ended_ms)?;
    for (opened_ms, scope) in opened {
        let expired_ms = *expiries.get(&scope).context("no expiry")?;
        let overlap = |&(from, until)| expired_ms.min(until).saturating_sub(opened_ms.max(from));
        let leaderless_ms: u64 = leaderless.iter().map(overlap).sum();
        ensure!(expired_ms - opened_ms <= 2 * TTL_MS + leaderless_ms);
    }
    check_held(&cluster, &live).await?;
    load.finish(&cluster).await?;
    cluster.unharmed()
}
