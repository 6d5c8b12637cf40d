//! This file tests each way in which a forwarded call can end, and how a doubt is resolved.

use std::fs::{self, File};

use anyhow::{Context as _, Result};
use epoch_tests::cluster::text;
use epoch_tests::grants::JsonGrant;
use epoch_tests::{eventually, procfs, wait};
use rustix::process::Signal;
use tokio::io::BufReader;
use tokio::net::TcpListener;

use super::answer::{Call as _, IN_DOUBT, IN_FLIGHT, NOT_FORWARDED, SUPERSEDED};
use super::credentials::{acceptor, identity};
use super::process::Gateway;
use super::site::{BY_PATH, Site};
use super::upstream::{Message, Upstream};

const ROUTES: &str = "
[[route]]
path = '/hasty/{id}'
scope = 'hasty/{id}'
timeout = '1s'
[[route]]
path = '/own/{id}'
scope = 'own/{id}'
done = [500]
not_done = [400]
[[route]]
path = '/checked/{id}'
scope = 'checked/{id}'
check = { path = '/sent?id={id}', contains = 'has {intent}' }
[[route]]
path = '/bounded/{id}'
scope = 'bounded/{id}'
timeout = '2s'
check = { path = '/sent/{id}', absent_after = '2s' }
";

on_both_ledgers!(each_failure_has_its_outcome_and_no_second_effect);
async fn each_failure_has_its_outcome_and_no_second_effect(mut site: Site) -> Result<()> {
    let gateway = &site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    // The cases run concurrently, because most of them wait for seconds.
    tokio::try_join!(
        the_status_decides(&site, gateway),
        an_upstream_resets_and_dies(&site),
        a_gateway_is_paused_before_it_sends(&site, gateway),
        a_kept_connection_closes(&site, gateway),
        an_upstream_answers_late(&site, gateway),
        a_caller_leaves(&site, gateway),
        a_proxy_repeats_a_write_without_a_key(&site, gateway),
        a_gateway_is_killed(&site, gateway),
        a_gateway_is_paused(&site, gateway),
        an_operator_resolves(&site, gateway),
        a_check_finds_the_effect(&site, gateway),
        a_check_finds_nothing_in_time(&site, gateway),
    )?;
    site.unharmed()
}

/// Leaves a call with the intent `open` in doubt. Returns the grant and the call's id.
async fn doubt(site: &Site, gateway: &Gateway, scope: &str) -> Result<(JsonGrant, String)> {
    let grant = site.grant(scope).await?;
    let (caller, held) = site.open_call(gateway, &grant).await?;
    let id = held
        .request
        .header("epoch-call")
        .context("no id")?
        .to_owned();
    drop(held);
    let answer = caller.await??.refuses(IN_DOUBT);
    assert_eq!(answer.header("epoch-call"), Some(&*id));
    assert_eq!(answer.json()["call"], id);
    Ok((grant, id))
}

async fn the_status_decides(site: &Site, gateway: &Gateway) -> Result<()> {
    for (scope, statuses) in [
        ("status/done", &[201, 400][..]),
        ("status/not-done", &[307, 429]),
        ("status/doubt", &[500]),
        ("own/done", &[500]),
        ("own/not-done", &[400]),
    ] {
        let grant = site.grant(scope).await?;
        for &status in statuses {
            let before = site.upstream.count(scope);
            let write = || gateway.write(&grant, &status.to_string());
            let first = write().header("x-status", status).answer().await?;
            let retry = write().answer().await?;
            let forwarded = site.upstream.count(scope) - before;
            if scope.ends_with("/done") {
                retry.replays(status, &first.is(status).text);
            } else if scope.ends_with("/not-done") {
                assert_ne!(first.is(status).text, retry.is(200).text);
            } else {
                assert_eq!((first.status, first.reason()), (status, Some(IN_DOUBT.1)));
                assert!(first.json().is_number(), "{first:?}");
                retry.refuses(IN_DOUBT);
            }
            assert_eq!(forwarded, 1 + usize::from(scope.ends_with("/not-done")));
        }
    }
    Ok(())
}

async fn an_upstream_resets_and_dies(site: &Site) -> Result<()> {
    let port = site.port()?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let mut command = site.configured(BY_PATH)?;
    command.arg(format!("--upstream=http://127.0.0.1:{port}"));
    let (gateway, grant) = (site.ready(command).await?, site.grant("dies").await?);
    let caller = gateway.write(&grant, "acted").start();
    let (mut stream, _) = wait::bounded("it connects", listener.accept()).await??;
    Message::read(&mut BufReader::new(&mut stream)).await?;
    stream.set_zero_linger()?;
    drop((listener, stream));
    caller.await??.refuses(IN_DOUBT);
    gateway
        .write(&grant, "unsent")
        .answer()
        .await?
        .refuses(NOT_FORWARDED);
    assert_eq!(site.call("dies").await?["intent"], "acted");

    let restarted = Upstream::start(port, None).await?;
    gateway
        .write(&grant, "acted")
        .answer()
        .await?
        .refuses(IN_DOUBT);
    gateway.write(&grant, "unsent").answer().await?.is(200);
    assert_eq!(restarted.count("dies"), 1);
    Ok(())
}

/// Many HTTP libraries send a request again if a reused connection closes without an answer. The
/// gateway must not do that.
async fn a_kept_connection_closes(site: &Site, other: &Gateway) -> Result<()> {
    let gateway = site.gateway(BY_PATH).await?;
    gateway
        .write(&site.grant("warm").await?, "1")
        .answer()
        .await?
        .is(200);
    let (grant, _) = doubt(site, &gateway, "closes").await?;
    for repetition in [
        other.write(&grant, "open"),
        other.write(&grant, "another key").body("open"),
        other.post_as(&grant, "closes").body("open"),
    ] {
        repetition.answer().await?.refuses(IN_DOUBT);
    }
    assert_eq!(site.upstream.count("closes"), 1);
    other
        .write(&grant, "another payload")
        .answer()
        .await?
        .is(200);
    Ok(())
}

async fn an_upstream_answers_late(site: &Site, gateway: &Gateway) -> Result<()> {
    for (scope, is_misjudged) in [("hasty/late", false), ("hasty/misjudged", true)] {
        let grant = site.grant(scope).await?;
        let (caller, held) = site.open_call(gateway, &grant).await?;
        let problem = caller.await??.refuses(IN_DOUBT).json();
        let (id, retry) = (text(&problem, "call")?, || gateway.write(&grant, "open"));
        retry().answer().await?.refuses(IN_DOUBT);
        if is_misjudged {
            site.resolve(id, "--not-done").await?.exits(0, &[])?;
        }
        held.answer(201, "late").await?;
        if is_misjudged {
            let is_error = |line: &str| line.contains("ERROR") && line.contains(id);
            eventually!(site.call(scope).await?["state"] == "done");
            eventually!(gateway.log()?.lines().any(is_error));
        }
        retry().answer_after(IN_DOUBT).await?.replays(201, "late");
        assert_eq!(site.upstream.count(scope), 1);
    }
    Ok(())
}

async fn a_caller_leaves(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("leaves").await?;
    let (caller, held) = site.open_call(gateway, &grant).await?;
    caller.abort();
    assert!(caller.await.is_err());
    let retry = || gateway.write(&grant, "open");
    retry().answer().await?.refuses(IN_FLIGHT);
    assert_eq!(site.call("leaves").await?["state"], "in_flight");
    held.answer(201, "kept").await?;
    retry().answer_after(IN_FLIGHT).await?.replays(201, "kept");
    assert_eq!(site.upstream.count("leaves"), 1);
    Ok(())
}

async fn a_proxy_repeats_a_write_without_a_key(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("keyless").await?;
    let write = || gateway.post_as(&grant, "keyless").body("same");
    let caller = write().header("x-hold", "keyless").start();
    let held = site.upstream.held("keyless").await?;
    write().answer().await?.refuses(IN_FLIGHT);
    held.answer(500, &"large".repeat(100_000)).await?;
    assert_eq!(caller.await??.reason(), Some(IN_DOUBT.1));
    assert_eq!(site.upstream.count("keyless"), 1);
    write()
        .header("x-amz-target", "Other")
        .answer()
        .await?
        .is(200);
    Ok(())
}

async fn a_gateway_is_killed(site: &Site, other: &Gateway) -> Result<()> {
    // Open a call on another gateway first. That gateway stays alive, so its call must stay in
    // flight, although it began before the killed gateway's call.
    let _slow = site.open_call(other, &site.grant("slow").await?).await?;
    let checked =
        "route = [{ scope = 'killed', check = { path = '/gone/{intent}', absent_after = '1ms' } }]";
    site.upstream.set_page("/gone/open", 404, "");
    let (mut gateway, grant) = (site.gateway(checked).await?, site.grant("killed").await?);
    let (caller, _held) = site.open_call(&gateway, &grant).await?;
    gateway.restart().await?;
    assert!(caller.await?.is_err());
    other
        .write(&grant, "open")
        .answer_after(IN_FLIGHT)
        .await?
        .refuses(IN_DOUBT);
    gateway
        .write(&grant, "open")
        .answer()
        .await?
        .refuses(IN_DOUBT);
    // A silent gateway may only be paused, and may still send the call. So a check that finds
    // nothing does not resolve the doubt.
    eventually!(site.upstream.count("gone/open") > 1);
    assert_eq!(site.call("killed").await?["state"], "in_doubt");
    assert_eq!(site.call("slow").await?["state"], "in_flight");
    assert_eq!(site.upstream.count("killed"), 1);
    Ok(())
}

async fn a_gateway_is_paused(site: &Site, other: &Gateway) -> Result<()> {
    let (gateway, old) = (site.gateway(BY_PATH).await?, site.grant("paused").await?);
    let (caller, held) = site.open_call(&gateway, &old).await?;
    pause_between_commits(site, &gateway)?;
    let unread = gateway.write(&old, "unread").start();
    held.answer(201, "kept").await?;
    let new = site.successor(&old).await?;
    other
        .write(&new, "next")
        .answer_after(IN_FLIGHT)
        .await?
        .refuses(IN_DOUBT);
    assert_eq!(site.call("paused").await?["state"], "in_doubt");

    gateway.signal(Signal::CONT)?;
    caller.await??.is(201);
    unread.await??.refuses(SUPERSEDED);
    other
        .write(&new, "open")
        .answer()
        .await?
        .replays(201, "kept");
    assert_eq!(site.upstream.count("paused"), 1);
    other.write(&new, "next").answer().await?.is(200);
    Ok(())
}

/// Pauses the gateway after it has recorded the call in the ledger, while it waits for the
/// upstream's side of the TLS handshake.
async fn a_gateway_is_paused_before_it_sends(site: &Site, other: &Gateway) -> Result<()> {
    let (listener, tls) = (
        TcpListener::bind("127.0.0.1:0").await?,
        identity(site, "tls")?,
    );
    let mut command = site.configured(BY_PATH)?;
    command.arg(format!("--upstream=https://{}", listener.local_addr()?));
    command.args([
        "--upstream-ca=tls.pem",
        "--upstream-cert=tls.pem",
        "--upstream-key=tls.key",
    ]);
    let (gateway, grant) = (site.ready(command).await?, site.grant("unsent").await?);
    let caller = gateway.write(&grant, "1").start();
    // Wait for the connection, not for the call to be listed: the gateway gives up after 4 s, and
    // listing its calls can take that long.
    let (stream, _) = wait::bounded("it connects", listener.accept()).await??;
    wait::bounded("its handshake begins", stream.peek(&mut [0])).await??;
    pause_between_commits(site, &gateway)?;
    let tls = Some(acceptor(&tls, &tls)?);
    let upstream = Upstream::on(listener, tls.clone())?;
    upstream.adopt(stream, tls);
    other
        .write(&grant, "1")
        .answer_after(IN_FLIGHT)
        .await?
        .refuses(IN_DOUBT);
    gateway.signal(Signal::CONT)?;
    caller.await??.refuses(NOT_FORWARDED);
    gateway.write(&grant, "1").answer().await?.is(200);
    assert_eq!(upstream.count("unsent"), 1);
    Ok(())
}

/// Pauses a gateway while it holds no lock on the ledger. A process that is paused within a commit
/// would keep SQLite's lock. A process that is paused while it waits for that lock would keep its
/// turn, which is a lock on the -wal file.
fn pause_between_commits(site: &Site, gateway: &Gateway) -> Result<()> {
    let _locks = if site.postgres.is_none() {
        let turn = File::open(format!("{}-wal", site.ledger))?;
        turn.lock()?;
        let sqlite = rusqlite::Connection::open(&site.ledger)?;
        sqlite.execute_batch("BEGIN IMMEDIATE")?;
        Some((sqlite, turn))
    } else {
        None
    };
    gateway.signal(Signal::STOP)?;
    // Wait until every thread has stopped, because a running thread could still take a lock.
    for thread in fs::read_dir(format!("/proc/{}/task", gateway.pid()?))? {
        let id = thread?.file_name().to_string_lossy().parse()?;
        while procfs::is_stopped(id).is_ok_and(|is_stopped| !is_stopped) {
            std::thread::yield_now();
        }
    }
    Ok(())
}

async fn an_operator_resolves(site: &Site, gateway: &Gateway) -> Result<()> {
    for (state, verdict, opposite) in [
        ("done", "--done", "--not-done"),
        ("not_done", "--not-done", "--done"),
    ] {
        let scope = &format!("resolved/{state}");
        let (old, id) = doubt(site, gateway, scope).await?;
        let new = site.successor(&old).await?;
        gateway
            .write(&new, "next")
            .answer()
            .await?
            .refuses(IN_DOUBT);
        gateway
            .write(&old, "late")
            .answer()
            .await?
            .refuses(SUPERSEDED);
        gateway.barrier(&new).answer().await?.refuses(IN_DOUBT);
        let call = site.call(scope).await?;
        assert!(
            call["id"] == id && call["state"] == "in_doubt" && call["epoch"] == old.epoch,
            "{call}"
        );
        assert!(
            call["holder"] == "holder" && call["intent"] == "open",
            "{call}"
        );
        assert!(
            call["begun_at_ms"].is_u64() && call["cause"].is_string(),
            "{call}"
        );
        assert!(text(&call, "summary")?.contains(scope), "{call}");
        assert!(site.run("doubts").await?.stdout.contains(&id));

        site.resolve(&id, verdict).await?.exits(0, &[])?;
        site.resolve(&id, opposite).await?.exits(1, &[])?;
        let call = site.call(scope).await?;
        assert!(
            call["state"] == state && call["note"] == "looked it up",
            "{call}"
        );
        assert_ne!(text(&call, "resolved_by")?, "");
        assert!(site.list("doubts").await?.iter().all(|it| it["id"] != id));
        let receipt = gateway.barrier(&new).answer().await?.is(200).json();
        assert_eq!(receipt["revision"], u64::from(state == "done"));
        let retry = gateway.write(&new, "open").answer().await?;
        if state == "done" {
            retry.replays_without_outcome();
            assert_eq!(site.upstream.count(scope), 1);
        } else {
            retry.is(200);
        }
    }
    Ok(())
}

async fn a_check_finds_the_effect(site: &Site, gateway: &Gateway) -> Result<()> {
    site.upstream.set_page("/sent?id=1", 200, "has nothing");
    let (grant, _) = doubt(site, gateway, "checked/1").await?;
    eventually!(site.upstream.count("sent?id=1") > 0);
    site.upstream.set_page("/sent?id=1", 200, "has open");
    let retry = gateway.write(&grant, "open").answer_after(IN_DOUBT);
    retry.await?.replays(200, "has open");
    let call = site.call("checked/1").await?;
    assert!(
        call["state"] == "done" && text(&call, "resolved_by")?.contains("check"),
        "{call}"
    );
    assert_eq!(site.upstream.count("checked/1"), 1);
    Ok(())
}

async fn a_check_finds_nothing_in_time(site: &Site, gateway: &Gateway) -> Result<()> {
    site.upstream.set_page("/sent/failing", 500, "");
    site.upstream.set_page("/sent/absent", 404, "");
    doubt(site, gateway, "bounded/failing").await?;
    let (grant, _) = doubt(site, gateway, "bounded/absent").await?;
    gateway
        .write(&grant, "open")
        .answer_after(IN_DOUBT)
        .await?
        .is(200);
    assert_eq!(site.call("bounded/absent").await?["state"], "not_done");
    assert_eq!(site.call("bounded/failing").await?["state"], "in_doubt");
    Ok(())
}
