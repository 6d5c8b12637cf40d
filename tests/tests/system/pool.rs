//! A pool of agents: any one scope of a set, who holds what, following a leader, and handing over.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{
    Client, EventKind, Follow, Grant, OpenOptions, Reason, ScopeSet, Watch, Watched, v1,
};
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, scale, wait};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

const SLOTS: [&str; 2] = ["slots/1", "slots/2"];

fn lease() -> OpenOptions {
    OpenOptions::new(Duration::from_secs(3_600))
}

/// Queues for one of [`SLOTS`] over gRPC. The holder's name is also its metadata.
fn wait_for_slot(client: &Client, holder: &str) -> Result<JoinHandle<Result<Grant>>> {
    let request = client.hold_any(&ScopeSet::parse(SLOTS)?, &holder.parse()?, lease());
    let granted = request.metadata(holder).wait(Duration::MAX).send();
    Ok(tokio::spawn(async {
        Ok(wait::bounded("a slot is granted", granted).await??)
    }))
}

fn post(http: &JsonClient, path: &'static str, body: &Value) -> JoinHandle<Result<Value>> {
    let (http, body) = (http.clone(), body.clone());
    tokio::spawn(async move { Ok(http.post(path, &body).await?.body) })
}

/// The body of an acquire that waits for one of [`SLOTS`], in a new session.
async fn set_request(http: &JsonClient, holder: &str) -> Result<Value> {
    Ok(json!({
        "any_of": {"prefix": "slots/", "names": ["1", "2"]},
        "session_id": http.open(holder, "1h").await?,
        "request_id": 1,
        "wait": "1m",
    }))
}

/// One field of each element of a list.
fn column<'a>(answer: &'a Value, list: &str, field: &str) -> Result<Vec<&'a str>> {
    array(answer, list)?
        .iter()
        .map(|row| text(row, field))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_freed_slot_goes_to_the_longest_wait_for_it_or_for_its_set() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (http, client) = (shell.http()?, shell.cluster.library_client()?);
    let one = wait_for_slot(&client, "one")?.await??;
    let two = wait_for_slot(&client, "two")?.await??;
    ensure!(one.scope() != two.scope());
    let slot = two.scope().as_str();
    let refused = client
        .hold(two.scope(), &"late".parse()?, lease())
        .send()
        .await;
    assert_eq!(
        refused.err().context("it is held")?.holder(),
        Some(two.holder())
    );

    let first = wait_for_slot(&client, "first")?;
    shell.until(slot, "waiting", 1).await?;
    let second = client.hold(two.scope(), &"second".parse()?, lease());
    let second = tokio::spawn(second.wait(wait::BOUND).send());
    shell.until(slot, "waiting", 2).await?;
    let cancelled = set_request(&http, "cancelled").await?;
    let refusal = post(&http, "/v1/acquire", &cancelled);
    shell.until(slot, "waiting", 3).await?;
    let request = set_request(&http, "third").await?;
    let third = post(&http, "/v1/acquire", &request);
    let state = shell.until(slot, "waiting", 4).await?;
    assert_eq!(
        column(&state, "queue", "holder")?,
        ["first", "second", "cancelled", "third"]
    );

    let session = text(&cancelled, "session_id")?;
    let cancel = format!("cancel-wait --any --session {session} --request-id 1");
    assert_eq!(shell.json(cancel).await?["cancelled"], true);
    assert_eq!(refusal.await??["reason"], "WAIT_CANCELLED");
    two.release().await?;
    let first = first.await??;
    assert_eq!(first.scope(), two.scope());
    first.release().await?;
    second.await??.release().await?;
    let third = third.await??;
    assert_eq!(third["scope"], slot);

    // A retry and a late cancellation both name the grant that the wait has got.
    let retried = http.post("/v1/acquire", &request).await?.ok()?;
    let session = text(&request, "session_id")?;
    let cancel = format!("cancel-wait --any --session {session} --request-id 1");
    for answer in [retried, shell.json(cancel).await?] {
        ensure!(
            answer["scope"] == slot && answer["epoch"] == third["epoch"],
            "{answer}"
        );
    }

    commands_take_any_slot(&shell, one).await?;
    a_set_beyond_the_limit_is_refused(&shell).await?;
    shell.cluster.unharmed()
}

/// All slots are held, one of them by `held`.
async fn commands_take_any_slot(shell: &Shell, held: Grant) -> Result<()> {
    let any = format!("--any {}", SLOTS.join(" "));
    let slot = held.scope().as_str();
    let refused = shell.run(format!("run {any} -- true")).await?;
    refused.exits(125, &["SCOPE_HELD", "add --wait"])?;
    let expired = shell.run(format!("run {any} --wait 1ms -- true")).await?;
    expired.exits(125, &["one of slots/1 and 1 more", "WAIT_EXPIRED"])?;

    let running = shell.spawn(format!("run {any} --wait -- printenv EPOCH_SCOPE"))?;
    shell.until(slot, "waiting", 1).await?;
    let acquire = format!(
        "acquire {any} --wait forever --session {}",
        shell.session("cli").await?
    );
    let interrupted = shell.spawn(acquire.clone())?;
    shell.until(slot, "waiting", 2).await?;
    interrupted.signal(Signal::INT)?;
    interrupted.output().await?.exits(3, &["WAIT_CANCELLED"])?;
    held.release().await?;
    let output = running.output().await?;
    assert_eq!((output.code, output.stdout.trim()), (Some(0), slot));
    assert_eq!(shell.json(acquire).await?["scope"], slot);
    Ok(())
}

async fn a_set_beyond_the_limit_is_refused(shell: &Shell) -> Result<()> {
    let http = shell.http()?;
    let names: Vec<_> = (0..=1_024).map(|number| number.to_string()).collect();
    let mut request = set_request(&http, "large").await?;
    request["any_of"] = json!({"prefix": "large/", "names": names});
    let refused = http.post("/v1/acquire", &request).await?;
    ensure!(
        refused.status == 400 && refused.text.contains("more than 1024"),
        "{refused:?}"
    );
    request["any_of"]["names"] = json!(names[1..]);
    http.post("/v1/acquire", &request).await?.ok()?;
    let output = shell
        .run(format!("run --any {} -- true", names.join(" ")))
        .await?;
    output.exits(2, &["more than 1024"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_team_takes_and_sees_only_what_its_permissions_allow() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let rival = shell.session("rival").await?;
    shell
        .json(format!(
            "acquire ours/1 theirs/1 --metadata 10.0.0.7 --session {rival}"
        ))
        .await?;
    shell
        .json("permission token add ops --label t --out ops")
        .await?;
    for line in [
        "grant ops --all --verbs operate,read",
        "token add team --label t --out team",
        "grant team --prefix ours/ --verbs acquire,read",
        "grant team --prefix theirs/ --verbs acquire",
    ] {
        shell
            .json(format!("--token-file ops permission {line}"))
            .await?;
    }
    let run = async |scopes| {
        shell
            .run(format!("--token-file team run --any {scopes} -- true"))
            .await
    };
    run("ours/2 other/1")
        .await?
        .exits(125, &["PERMISSION_DENIED"])?;
    run("ours/1 theirs/2").await?.exits(0, &[])?;

    let token = std::fs::read_to_string(shell.cluster.path().join("team"))?;
    let team = shell.http()?.with_token(Some(token.trim()));
    let session = team.open("team/1", "1h").await?;
    for (scope, request_id) in ["ours/1", "theirs/1"].into_iter().zip(1..) {
        let refused = team.acquire(scope, &session, request_id).await?;
        refused.is_problem(409, "SCOPE_HELD")?;
        assert_eq!(
            refused.text.contains("rival"),
            scope == "ours/1",
            "{refused:?}"
        );
    }

    let listed = shell.json("--token-file team list").await?;
    assert_eq!(column(&listed, "scopes", "scope")?, ["ours/1"]);
    number(&listed["scopes"][0], "granted_ms")?;
    ensure!(
        shell
            .table("--token-file team list")
            .await?
            .contains("10.0.0.7")
    );
    // Guards rely on a complete list, so the plain call is denied instead of filtered.
    team.get("/v1/scopes", &[])
        .await?
        .is_problem(403, "PERMISSION_DENIED")?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leader_hands_over_ahead_of_a_standby_that_queues_again_after_a_pause() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let mut follower = shell.spawn("watch --current leader --json")?;
    let mut lines = follower.lines()?;
    let mut next_leader = async || {
        let line = wait::bounded("the follower prints", lines.next_line()).await??;
        anyhow::Ok(serde_json::from_str::<Value>(
            &line.context("it has ended")?,
        )?)
    };
    assert_eq!(next_leader().await?["held"], false);
    shell
        .table("run leader --holder old --metadata old:80 --ttl 1h --detach grant -- true")
        .await?;
    let old = next_leader().await?;
    ensure!(
        old["holder"] == "old" && old["metadata"] == "old:80",
        "{old}"
    );

    let standby = shell.spawn("run leader --holder standby --ttl 3s --wait forever -- true")?;
    shell.until("leader", "waiting", 1).await?;
    shell
        .table("run --resume grant --step 1 --holder new --metadata new:80 -- true")
        .await?;
    let new = next_leader().await?;
    ensure!(
        new["holder"] == "new" && new["metadata"] == "new:80",
        "{new}"
    );
    ensure!(number(&new, "epoch")? > number(&old, "epoch")?);
    eventually!(
        column(&shell.json("history leader").await?, "grants", "holder")? == ["old", "new"]
    );

    standby.signal(Signal::STOP)?;
    shell.until("leader", "waiting", 0).await?;
    standby.signal(Signal::CONT)?;
    shell.until("leader", "waiting", 1).await?;
    shell.json("release --handle grant").await?;
    assert_eq!(next_leader().await?["holder"], "standby");
    standby.output().await?.exits(0, &[])?;
    assert_eq!(next_leader().await?["held"], false);
    shell.cluster.unharmed()
}

/// Returns the kind and the holder of the next event. Its metadata must be the holder's name.
async fn next_event(watch: &mut Watch) -> Result<(EventKind, String)> {
    let event = wait::bounded("an event arrives", watch.next()).await??;
    let holder = event.holder.context("no holder")?.to_string();
    ensure!(event.metadata.as_ref() == Some(&holder) && event.granted_ms.is_some());
    Ok((event.kind, holder))
}

async fn next_holder(follow: &mut Follow) -> Result<Option<String>> {
    let held = wait::bounded("the holder changes", follow.next()).await??;
    Ok(held.map(|held| held.holder.to_string()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn waits_and_watches_outlast_a_killed_leader_and_a_restore() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let http = cluster.leader_client().await?;
    JsonGrant::acquire(&http, SLOTS[0]).await?;
    let backup = cluster.path().join("backup");
    cluster
        .epochctl_ok(&["backup", "save", &backup.to_string_lossy()])
        .await?;
    let mut restored = cluster.restored(&backup, 0)?;
    let client = scale::client(&format!("{},{}", cluster.endpoints(), restored.endpoints()))?;
    let mut watch = client
        .watch(Watched::Scope(SLOTS[1].parse()?), None)
        .await?;
    let mut follow = client.follow(&SLOTS[1].parse()?);
    assert_eq!(next_holder(&mut follow).await?, None);

    let mut grant = wait_for_slot(&client, "a")?.await??;
    let mut waits = Vec::new();
    for holder in ["b", "c", "d"] {
        waits.push(wait_for_slot(&client, holder)?);
        eventually!(http.scope(SLOTS[1]).await?["waiting"] == waits.len());
    }
    let last = waits.pop().context("no wait")?;
    assert_eq!(
        next_event(&mut watch).await?,
        (EventKind::Granted, "a".to_owned())
    );
    assert_eq!(next_holder(&mut follow).await?.as_deref(), Some("a"));
    let leader = cluster.leader().await?;
    cluster.kill(leader)?;
    for (wait, holder) in waits.into_iter().zip(["b", "c"]) {
        grant.session().close().await?;
        let released = (EventKind::Released, grant.holder().to_string());
        grant = wait.await??;
        assert_eq!(next_event(&mut watch).await?, released);
        assert_eq!(
            next_event(&mut watch).await?,
            (EventKind::Granted, holder.to_owned())
        );
        assert_eq!(next_holder(&mut follow).await?.as_deref(), Some(holder));
    }

    // The restored cluster has none of these events, and none of the sessions.
    cluster.unharmed()?;
    cluster.kill_all()?;
    restored.start_all().await?;
    let last = last.await??;
    let missed = wait::bounded("the watch reports missed events", watch.next()).await?;
    let missed = missed.err().context("an event came across the restore")?;
    assert_eq!(missed.reason(), Some(Reason::WatchCompacted));
    let is_last = last.scope().as_str() == SLOTS[1];
    assert_eq!(
        next_holder(&mut follow).await?.as_deref(),
        is_last.then_some("d")
    );
    let listed = client.list_all(v1::ListRequest::default()).await?;
    let mut watch = client
        .watch(Watched::All, Some(listed.cursor.parse()?))
        .await?;
    last.release().await?;
    assert_eq!(
        next_event(&mut watch).await?,
        (EventKind::Released, "d".to_owned())
    );
    restored.unharmed()
}
