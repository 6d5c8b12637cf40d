//! Whoever is cut off from the cluster knows that it has lost before another is granted; whoever is not
//! is told at once.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::OpenOptions;
use epoch_core::{Scope, SessionId};
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::v1::{CloseRequest, Event, KeepAliveRequest, KeepAliveResponse};
use epoch_tests::churn::{Churn, Freed};
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::events::Tail;
use epoch_tests::json_client::JsonClient;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::{caller, clock, seed, wait, waiter};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

const PREFIX: &str = "loss/";
const HOLDERS: usize = 20;
const TTL_SECONDS: u64 = 3;
const SUCCESSOR: &str = "successor";

/// Waits for a scope, past the proxies; when the answer was there, since the machine started.
async fn succeed(client: JsonClient, scope: String) -> Result<(String, u64)> {
    let session = client.open(SUCCESSOR, "10m").await?;
    let acquire = json!({
        "scope": scope, "session_id": session, "request_id": 1, "wait": "1m",
    });
    client.post("/v1/acquire", &acquire).await?.ok()?;
    Ok((scope, clock::boot_ns()))
}

/// When each successor was granted its scope, in milliseconds since 1970 by the clock of the leader
/// that granted.
async fn granted(tail: &mut Tail) -> Result<BTreeMap<String, u64>> {
    let is_successors =
        |event: &Event| event.kind == "granted" && event.holder.as_deref() == Some(SUCCESSOR);
    let mut granted = BTreeMap::new();
    while granted.len() < HOLDERS {
        let mut events = tail.next().await?;
        events.retain(is_successors);
        granted.extend(events.into_iter().map(|event| (event.scope, event.time_ms)));
    }
    Ok(granted)
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_holders_that_are_cut_off_know_it_before_others_are_granted() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install(&mut cluster).await?;
    for id in cluster.ids() {
        cluster.start_node(id)?;
    }
    cluster.all_ready().await?;
    let client = cluster.client(cluster.leader().await?)?;
    let mut tail = Tail::of(&cluster, PREFIX).await?;
    let mut holders = Vec::new();
    let mut successors = JoinSet::new();
    for number in 0..HOLDERS {
        let (name, scope) = (format!("holder-{number}"), format!("{PREFIX}{number:02}"));
        let endpoints = proxies.endpoints();
        let mut holder = waiter::start(&endpoints, &name, &scope, TTL_SECONDS).await?;
        holder.step("granted").await?;
        successors.spawn(succeed(client.clone(), scope.clone()));
        waiter::queue_is(client, &scope, &[SUCCESSOR.to_owned()]).await?;
        holders.push((scope, holder));
    }

    proxies.pass(Pass::Nothing);
    let cut_ns = clock::boot_ns();
    let mut answered = BTreeMap::new();
    while let Some(successor) = successors.join_next().await {
        let (scope, granted_ns) = successor??;
        answered.insert(scope, granted_ns);
    }
    let granted = granted(&mut tail).await?;
    let mut ahead_ms = Vec::new();
    for (scope, mut holder) in holders {
        let lost = holder.step("lost").await?;
        let (lost_ns, lost_ms) = (number(&lost, "lost_ns")?, number(&lost, "lost_ms")?);
        let loss = text(&lost, "loss")?;
        ensure!(
            loss.contains("no keepalive"),
            "{scope} was lost otherwise: {loss}"
        );
        ensure!(lost_ns > cut_ns, "{scope} was lost before it was cut off");
        let answered_ns = *answered.get(&scope).context("no successor")?;
        ensure!(
            lost_ns < answered_ns,
            "{scope}: lost at {lost_ns} ns, and another had it at {answered_ns} ns"
        );
        // Without the time that the answer took.
        let granted_ms = *granted.get(&scope).context("no event")?;
        ensure!(
            lost_ms <= granted_ms,
            "{scope}: lost at {lost_ms} ms, and granted to another at {granted_ms} ms"
        );
        ahead_ms.push(granted_ms - lost_ms);
    }
    ahead_ms.sort_unstable();
    eprintln!("losses were known ahead of the next grants by so many ms: {ahead_ms:?}");
    cluster.unharmed()
}

/// A stream of keepalives of one session to one node.
struct Stream {
    requests: mpsc::Sender<KeepAliveRequest>,
    answers: Streaming<KeepAliveResponse>,
}

impl Stream {
    async fn begin(node: &JsonClient) -> Result<Self> {
        let (requests, stream) = mpsc::channel(1);
        let mut client = SessionServiceClient::new(caller::channel(node.url())?);
        let answers = client.keep_alive(ReceiverStream::new(stream)).await?;
        Ok(Self {
            requests,
            answers: answers.into_inner(),
        })
    }

    async fn next(&mut self) -> Result<KeepAliveResponse> {
        let answer = tokio::time::timeout(wait::BOUND, self.answers.message());
        answer.await??.context("the stream has ended")
    }

    /// Sends a keepalive, and has it acknowledged.
    async fn keep(&mut self, session: &str, notify: bool) -> Result<()> {
        let request = KeepAliveRequest {
            session_id: session.to_owned(),
            notify,
            ..KeepAliveRequest::default()
        };
        self.requests.send(request).await?;
        let answer = self.next().await?;
        ensure!(answer.ttl.is_some() && answer.lost.is_empty(), "{answer:?}");
        Ok(())
    }

    async fn loses(&mut self, scope: &str, kind: &str) -> Result<()> {
        let notice = self.next().await?;
        let lost = notice.lost.first().context("nothing lost")?;
        ensure!(
            (lost.scope.as_str(), lost.kind.as_str()) == (scope, kind),
            "{notice:?}"
        );
        ensure!(notice.ttl.is_none(), "{notice:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_tells_the_streams_that_ask_for_it_what_their_sessions_lose() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client(cluster.leader().await?)?.clone();
    let heir = client.open("heir", "24h").await?;
    for node in cluster.clients() {
        let session = client.open("holder", "24h").await?;
        let mut epochs = Vec::new();
        for (scope, request_id) in [("revoked", 1), ("transferred", 2), ("released", 3)] {
            let grant = client.acquire(scope, &session, request_id).await?.ok()?;
            epochs.push(number(&grant, "epoch")?);
        }
        let (mut told, mut untold) = (Stream::begin(&node).await?, Stream::begin(&node).await?);
        told.keep(&session, true).await?;
        untold.keep(&session, false).await?;

        let revoke = json!({ "scope": "revoked" });
        client.post("/v1/revoke", &revoke).await?.ok()?;
        told.loses("revoked", "revoked").await?;
        let to = heir.parse::<SessionId>()?.hash().to_string();
        let transfer = json!({
            "scope": "transferred", "session_id": session, "epoch": epochs[1], "to": to,
        });
        let transferred = client.post("/v1/transfer", &transfer).await?.ok()?;
        told.loses("transferred", "transferred").await?;
        client
            .release("released", &session, epochs[2])
            .await?
            .ok()?;
        told.loses("released", "released").await?;
        // What was not asked for would be taken for this one's answer.
        untold.keep(&session, false).await?;

        let epoch = number(&transferred, "epoch")?;
        client.release("transferred", &heir, epoch).await?.ok()?;
        cluster
            .library_client()?
            .close(CloseRequest {
                session_id: session,
            })
            .await?;
        let ended = told.next().await?;
        ensure!(
            ended.reason.as_deref() == Some("SESSION_EXPIRED"),
            "{ended:?}"
        );
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_holder_knows_of_a_revoke_long_before_its_next_keepalive() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let options = OpenOptions::new(Duration::from_secs(24 * 3_600));
    let holder = "holder".parse()?;
    let session = cluster
        .library_client()?
        .open_session_with(&holder, options)
        .await?;
    for replace in [false, true] {
        let grant = session.acquire(&Scope::parse("revoked")?).await?;
        if replace {
            cluster.replace_leader().await?;
        }
        let client = cluster.client(cluster.leader().await?)?;
        let revoke = json!({ "scope": "revoked" });
        client.post("/v1/revoke", &revoke).await?.ok()?;
        let lost = tokio::time::timeout(wait::BOUND, grant.lost()).await;
        lost.context("the holder was not told")?;
    }
    session.close().await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn however_often_leaders_change_dead_holders_lose_their_scopes_in_time_and_no_others_do()
-> Result<()> {
    let mut cluster = Cluster::start().await?;
    let churn = Churn {
        changes: 8,
        reign_ms: 1_000..=2_000,
        seed: seed::seed()?,
    };
    let Freed { ahead_ms } = churn.run(&mut cluster).await?;
    eprintln!("free before the bound by so many ms: {ahead_ms:?}");
    cluster.unharmed()
}

/// How long a session lives on, as the leader says: nothing once it has expired.
async fn left(leader: &JsonClient, holder: &str) -> Result<Duration> {
    let listed = leader
        .get("/v1/sessions", &[("holder", holder)])
        .await?
        .ok()?;
    match listed["sessions"].get(0) {
        Some(session) => Ok(humantime::parse_duration(text(session, "left")?)?),
        None => Ok(Duration::ZERO),
    }
}

/// The leader ends while a restarted follower has heard nothing from it, as during a long replay of its log.
async fn restart_renews_no_session(planned: bool) -> Result<()> {
    let mut cluster = Cluster::init()?;
    let proxies = Proxies::install_between(&mut cluster).await?;
    for id in cluster.ids() {
        cluster.start_node(id)?;
    }
    cluster.all_ready().await?;
    let leader = cluster.leader().await?;
    let followers = cluster.all_but(leader);
    let (restarted, informed) = (followers[0], followers[1]);
    let client = cluster.client(leader)?.clone();
    let live = client.open("live", "1h").await?;
    client.open("dead", "16s").await?;
    cluster.kill(restarted)?;
    proxies.pass_to(restarted, Pass::Nothing)?;
    wait::until("the dead holder's session is 10 s old", async || {
        ensure!(left(&client, "dead").await? < Duration::from_secs(6));
        Ok(())
    })
    .await?;

    cluster.start_node(restarted)?;
    let admin = cluster.admin(restarted)?;
    wait::until("the node listens", async || admin.get("/readyz", &[]).await).await?;
    for _ in 0..2 {
        let path = format!("/v1/sessions/{live}/keepalive");
        client.post(&path, &json!({})).await?.ok()?;
    }
    if planned {
        cluster.terminate(leader).await?;
        wait::until("the successor has lost its quorum", async || {
            ensure!(cluster.metric(informed, "epochd_is_leader").await? == 0);
            Ok(())
        })
        .await?;
    } else {
        cluster.kill(leader)?;
    }
    proxies.cut();
    proxies.pass(Pass::All);

    // One and a half TTLs less those 10 s. A session that counts as renewed at the restart has 17 s.
    let left = left(cluster.client(cluster.leader().await?)?, "dead").await?;
    ensure!(left < Duration::from_secs(15), "{left:?} left");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_killed_while_a_follower_starts_renews_no_dead_session() -> Result<()> {
    restart_renews_no_session(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_stopped_while_a_follower_starts_renews_no_dead_session() -> Result<()> {
    restart_renews_no_session(true).await
}
