//! This file tests long calls and streams behind real nginx and HAProxy, with their defaults.
//!
//! With `EPOCHD_LONG=1`, the waiters stay queued for five minutes, longer than every time-out of
//! the proxies.

mod servers;
mod waiters;
mod watchers;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Watched};
use epoch_core::Reason;
use epoch_proto::{reason_of, v1};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::setting::setting;
use epoch_tests::{eventually, scale, wait, waiter};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use reqwest::header::HeaderMap;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;
use tonic::codegen::http::Request;

use self::servers::{Front, ProxiedCluster};
use self::waiters::{WAIT, Waiter};
use self::watchers::Watcher;
use crate::batches::BATCHED;

const WAITERS: usize = 12;
const TIMEOUT_HEADER: &str = "epochd-proxy-timeout";
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct RunSize {
    is_long: bool,
    /// For how many seconds the waiters stay queued. Each second has one event.
    seconds: usize,
    ttl: Duration,
    /// The number of sessions of one client behind nginx. 1,500 sessions send over 1 MiB of
    /// keepalives in 30 s.
    sessions: u64,
}

impl RunSize {
    fn from_environment() -> Result<Self> {
        let is_long = setting("EPOCHD_LONG", 0)? != 0;
        let (seconds, ttl, sessions) = if is_long {
            (300, 10, 1_500)
        } else {
            (2, 60, 1)
        };
        Ok(Self {
            is_long,
            seconds,
            ttl: SECOND * ttl,
            sessions: setting("EPOCHD_PROXIED_SESSIONS", sessions)?,
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (nginx, haproxy): run scripts/test all"]
async fn waits_watches_and_streams_work_behind_nginx_and_haproxy() -> Result<()> {
    let size = RunSize::from_environment()?;
    let mut proxied = ProxiedCluster::start().await?;
    let (direct, nginx) = (&proxied.direct, &proxied.fronts[0]);
    let busy = scale::client(&nginx.grpc)?;
    let holder = "busy".parse()?;
    let opens = stream::iter(0..size.sessions).map(|_| busy.open_session(&holder, size.ttl));
    let sessions: Vec<_> = opens.buffered(16).try_collect().await?;

    let fronts = proxied.fronts.iter().map(async |front| {
        let checked = tokio::try_join!(
            a_queue_keeps_its_order(front, direct, size),
            waits_that_time_out_say_so(front, direct, size),
            backups_and_the_page_arrive(front),
            bursts_of_calls_are_each_answered(front, size),
        );
        checked.context(front.name)
    });
    let checked = try_join_all(fronts).await;
    proxied.check_nginx_log()?;
    checked?;
    let ids = proxied.cluster.ids().into_iter();
    let batched = try_join_all(ids.map(|id| proxied.cluster.metric(id, BATCHED))).await?;
    let bursts = (proxied.fronts.len() * 10 * size.seconds) as u64;
    ensure!(batched.iter().sum::<u64>() >= bursts * 12, "{batched:?}");
    ensure!(sessions.iter().all(|session| session.loss().is_none()));
    busy.shutdown().await?;

    the_library_outlasts_the_connections_of_nginx(&proxied).await?;
    proxied.check_nginx_log()?;
    proxied.cluster.unharmed()?;

    proxied.cluster.kill_all()?;
    let status = run_epochctl(&proxied.fronts[0].grpc, &["--deadline=1s", "get", "a"]).await?;
    ensure!(
        status.stderr.contains("answered 502 Bad Gateway"),
        "{status:?}"
    );
    Ok(())
}

/// Each second, the client sends more than half of the 1 MiB that nginx allows a stream.
async fn bursts_of_calls_are_each_answered(front: &Front, size: RunSize) -> Result<()> {
    let client = scale::client(&front.grpc)?;
    let (session_id, scope) = (
        scale::open(&client, "host").await?,
        format!("bursts/{}", front.name),
    );
    let epoch = scale::acquire(&client, &scope, &session_id, 1).await?;
    let put = v1::PutRecordRequest {
        scope,
        epoch,
        session_id,
        value: vec![7; 4_000],
        ..Default::default()
    };
    let (mut ticks, mut revisions) = (tokio::time::interval(SECOND / 10), BTreeSet::new());
    for _ in 0..10 * size.seconds {
        ticks.tick().await;
        for answer in try_join_all((0..15).map(|_| client.record_put(put.clone()))).await? {
            ensure!(
                revisions.insert(answer.revision),
                "two calls got one answer"
            );
        }
    }
    Ok(())
}

fn waiter_of(front: &Front, direct: &JsonClient, scope: &str, holder: &str) -> Waiter {
    Waiter {
        front: front.clone(),
        direct: direct.clone(),
        scope: scope.to_owned(),
        holder: holder.to_owned(),
        ttl: SECOND * 60,
    }
}

/// One holder, 12 waiters of four kinds, and a watch of each kind.
async fn a_queue_keeps_its_order(front: &Front, direct: &JsonClient, size: RunSize) -> Result<()> {
    let prefix = format!("{}/", front.name);
    let (scope, ticks) = (format!("{prefix}queue"), format!("{prefix}ticks"));
    let watchers = [
        Watcher::grpc(front, &prefix).await?,
        Watcher::http(front, &prefix).await?,
    ];
    let client = scale::client(&front.grpc)?;
    let session = client.open_session(&"holder".parse()?, size.ttl).await?;
    let grant = session.acquire(&scope.parse()?).await?;
    // Give this session its own client, so that its keepalive stream carries no other traffic and
    // is idle for long periods.
    let patient = scale::client(&front.grpc)?;
    let patient = patient.open_session(&"patient".parse()?, WAIT).await?;

    let (mut waiters, mut names) = (JoinSet::new(), vec!["holder".to_owned()]);
    for number in 0..WAITERS {
        let name = format!("waiter-{number}");
        let waiter = Waiter {
            ttl: size.ttl,
            ..waiter_of(front, direct, &scope, &name)
        };
        match number % 4 {
            0 => waiters.spawn(waiter.library(client.clone())),
            1 => waiters.spawn(waiter.json()),
            2 => waiters.spawn(waiter.grpc()),
            _ => waiters.spawn(waiter.command_line()),
        };
        names.push(name);
        eventually!(waiter::queue(direct, &scope).await? == names[1..]);
    }

    // Each event is made only after both watches have received the previous one. Otherwise a later
    // event could push through an event that a proxy is buffering, and hide the buffering.
    let mut seconds = tokio::time::interval(SECOND);
    for count in 1..=size.seconds + 1 {
        seconds.tick().await;
        patient.acquire(&ticks.parse()?).await?.release().await?;
        for watcher in &watchers {
            eventually!(watcher.grantees(&ticks)?.len() == count);
        }
        let ended = waiters.try_join_next();
        ensure!(
            ended.is_none() && !grant.is_lost(),
            "{ended:?}, {:?}",
            grant.loss()
        );
    }
    ensure!(waiter::queue(direct, &scope).await? == names[1..]);
    grant.release().await?;
    wait::bounded("all waiters are served", wait::all(waiters)).await??;
    for watcher in &watchers {
        eventually!(watcher.grantees(&scope)? == names);
        let (events, worst_ms) = watcher.delays();
        let watch = format!("{} {} watch", front.name, watcher.name);
        println!("{watch}: {events} events, the worst delay {worst_ms} ms");
        ensure!(!size.is_long || worst_ms <= 1_000, "{watch}: {worst_ms} ms");
    }
    Ok(())
}

/// A wait that is longer than the proxy's time-out ends with `WAIT_EXPIRED`, as a short one does.
async fn waits_that_time_out_say_so(
    front: &Front,
    direct: &JsonClient,
    size: RunSize,
) -> Result<()> {
    let scope = format!("held/{}", front.name);
    JsonGrant::acquire(direct, &scope).await?;
    let waiter = waiter_of(front, direct, &scope, "impatient");
    let short_timeout = HeaderMap::from_iter([(TIMEOUT_HEADER.parse()?, "1s".parse()?)]);
    // The same call is repeated through each node in turn. The repeats must not restart the wait.
    let calls = waiter.json_calls(short_timeout, || SECOND * 2);
    let (calls, ()) = tokio::try_join!(
        wait::bounded("the wait times out", calls),
        a_refusal_follows_an_early_head(&waiter),
    )?;
    let (status, problem, ended) = calls?;
    ensure!(
        status == 504 && problem["reason"] == "WAIT_EXPIRED" && ended > 0,
        "{problem}"
    );
    if size.is_long {
        // The node cannot detect that it is behind HAProxy. So there, each repeat of the call must
        // ask only for the waiting time that remains.
        let (began, wait) = (Instant::now(), SECOND * 130);
        let left = || match front.name {
            "nginx" => wait,
            _ => wait.saturating_sub(began.elapsed()),
        };
        let calls = waiter.json_calls(HeaderMap::new(), left);
        let (status, problem, _) = tokio::time::timeout(wait * 2, calls).await??;
        ensure!(
            status == 504 && problem["reason"] == "WAIT_EXPIRED",
            "{problem}"
        );
        ensure!(began.elapsed() >= wait, "it ended early");
    }
    Ok(())
}

/// The headers of a gRPC reply arrive while the call still waits.
async fn a_refusal_follows_an_early_head(waiter: &Waiter) -> Result<()> {
    // This loop repeats only after an election, which a busy machine can cause.
    let reason = loop {
        match wait::bounded("the wait is cancelled", cancel_after_head(waiter)).await?? {
            Some(Reason::NoLeader | Reason::NoQuorum) => {}
            reason => break reason,
        }
    };
    ensure!(reason == Some(Reason::WaitCancelled), "{reason:?}");
    Ok(())
}

/// Starts a wait, cancels it once the reply's head has come, and returns the reply's reason.
async fn cancel_after_head(waiter: &Waiter) -> Result<Option<Reason>> {
    let (direct, scope) = (&waiter.direct, &waiter.scope);
    let session = direct.open("early", "1h").await?;
    let message = v1::AcquireRequest {
        scope: scope.clone(),
        session_id: session.clone(),
        request_id: 1,
        wait: WAIT.try_into().ok(),
        ..v1::AcquireRequest::default()
    };
    let length = u32::try_from(message.encoded_len())?.to_be_bytes();
    let frame = [&[0], &length[..], &message.encode_to_vec()].concat();
    let address = &waiter.front.grpc;
    let request = Request::post(format!("http://{address}/epochd.v1.EpochService/Acquire"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header(TIMEOUT_HEADER, "1s");
    let socket = tokio::net::TcpStream::connect(address).await?;
    let (mut sender, connection) = h2::client::handshake(socket).await?;
    tokio::spawn(connection);
    let (head, mut body) = sender.send_request(request.body(())?, false)?;
    body.send_data(frame.into(), true)?;
    let (head, mut rest) = head.await?.into_parts();

    let cancel = serde_json::json!({ "scope": scope, "session_id": session, "request_id": 1 });
    direct.post("/v1/cancel-wait", &cancel).await?.ok()?;
    let end = rest.trailers().await?.unwrap_or(head.headers);
    Ok(Status::from_header_map(&end).as_ref().and_then(reason_of))
}

async fn backups_and_the_page_arrive(front: &Front) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [saved, fetched] =
        ["saved", "fetched"].map(|it| format!("{}/{it}", folder.path().display()));
    let json = JsonClient::new(&front.json)?;
    let fetch = async || {
        Ok(json
            .request("GET", "/v1/backup")?
            .send()
            .await?
            .error_for_status()?)
    };
    let response = wait::until("the cluster has a quorum for a backup", fetch).await?;
    std::fs::write(&fetched, response.bytes().await?)?;
    for arguments in [["backup", "save", &saved], ["backup", "status", &fetched]] {
        run_epochctl(&front.grpc, &arguments).await?.exits(0, &[])?;
    }
    let events = JsonClient::new(&front.page)?.request("GET", "/ui/events")?;
    let (mut events, mut text) = (events.send().await?, String::new());
    while text.matches("event: overview").count() < 2 {
        text += &String::from_utf8_lossy(&events.chunk().await?.context("the events have ended")?);
    }
    Ok(())
}

/// nginx closes a connection at a reload, and after 1,000 requests.
async fn the_library_outlasts_the_connections_of_nginx(proxied: &ProxiedCluster) -> Result<()> {
    const SCOPE: &str = "reloaded";
    let (direct, nginx) = (&proxied.direct, &proxied.fronts[0]);
    let client: Client = scale::client(&nginx.grpc)?;
    let session = client.open_session(&"holder".parse()?, SECOND * 60).await?;
    let grant = session.acquire(&SCOPE.parse()?).await?;
    let mut watch = client.watch(Watched::Scope(SCOPE.parse()?), None).await?;
    let waiter = waiter_of(nginx, direct, SCOPE, "next");
    let waiter = tokio::spawn(waiter.library(client.clone()));
    eventually!(waiter::queue(direct, SCOPE).await? == ["next"]);

    proxied.reload_nginx().await?;
    let calls = stream::iter(0..1_050).map(|_| client.keys(v1::KeysRequest::default()));
    calls.buffer_unordered(32).try_collect::<Vec<_>>().await?;
    // On a busy machine, the successor may be too slow at first.
    let transfer = async || {
        Ok(client
            .transfer_leader(v1::TransferLeaderRequest::default())
            .await?)
    };
    wait::until("the leadership is transferred", transfer).await?;
    ensure!(waiter::queue(direct, SCOPE).await? == ["next"] && !grant.is_lost());

    grant.release().await?;
    wait::bounded("the waiter is served", waiter).await???;
    for expected in ["released holder", "granted next", "released next"] {
        let event = wait::bounded("the event comes", watch.next()).await??;
        let holder = event.holder.context("no holder")?;
        assert_eq!(format!("{} {holder}", event.kind.as_str()), expected);
    }
    Ok(())
}
