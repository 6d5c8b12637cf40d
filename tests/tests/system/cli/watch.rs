//! `epochctl watch`.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::Subprocess;
use epoch_tests::pipe::FullPipe;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufRead, Lines};

async fn next_line(lines: &mut Lines<impl AsyncBufRead + Unpin>) -> Result<String> {
    let line = tokio::time::timeout(wait::BOUND, lines.next_line()).await;
    line.context("no line arrived")??
        .context("the watch has ended")
}

/// The flag that starts a watch at the current state.
async fn from_now(shell: &Shell) -> Result<String> {
    Ok(format!(
        "--after {}",
        text(&shell.json("list").await?, "cursor")?
    ))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_watch_prints_a_line_for_each_event_until_a_signal_or_its_reader_ends_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let session = shell.session("a").await?;
    let line = format!("watch -o json --prefix w/ {}", from_now(&shell).await?);
    let mut watch =
        Subprocess::spawn(&mut shell.command_under(Some("--ignore-signal=HUP"), line)?)?;
    let mut lines = watch.lines()?;
    shell.acquire("other", &session).await?;
    shell.acquire("w/1", &session).await?;
    let granted: Value = serde_json::from_str(&next_line(&mut lines).await?)?;
    ensure!(
        granted["kind"] == "granted" && granted["time_ms"].is_u64(),
        "{granted}"
    );
    let state = shell.json("get w/1").await?;
    for field in ["scope", "epoch", "holder", "session"] {
        assert_eq!(granted[field], state[field]);
    }
    // The watch was started with SIGHUP ignored, as under `nohup`, and must keep ignoring it.
    watch.signal(Signal::HUP)?;
    shell.json("revoke w/1").await?;
    ensure!(
        next_line(&mut lines)
            .await?
            .contains(r#""cause":"revoked""#)
    );
    watch.signal(Signal::INT)?;
    watch.output().await?.exits(0, &[])?;

    let mut watch = shell.spawn(format!("watch w/1 --after {}", text(&granted, "cursor")?))?;
    let line = next_line(&mut watch.lines()?).await?;
    ensure!(
        line.contains("  revoked ") && line.contains("w/1") && line.ends_with("(cause revoked)"),
        "{line}"
    );
    // The reader is gone, so the next event ends the watch.
    shell.acquire("w/1", &session).await?;
    watch.output().await?.exits(0, &[])?;

    a_signal_ends_a_watch_that_blocks_on_its_output(&shell, &session).await?;
    shell.cluster.unharmed()
}

async fn a_signal_ends_a_watch_that_blocks_on_its_output(
    shell: &Shell,
    session: &str,
) -> Result<()> {
    let mut pipe = FullPipe::new()?;
    pipe.take_a_page()?;
    let room = pipe.room()?;
    let mut command = shell.command(format!("watch w/1 {}", from_now(shell).await?))?;
    let watch = Subprocess::spawn(command.stdout(pipe.end()?))?;
    // Each reissue prints a line of the same length.
    let client = shell.http()?;
    let mut body = json!({"scope": "w/1", "session_id": session, "reissue": true});
    let mut request_ids = (1_u64 << 52)..;
    let mut reissue = async || {
        body["request_id"] = json!(request_ids.next());
        client.post("/v1/acquire", &body).await?.ok()
    };
    reissue().await?;
    let line = wait::until("a line is written", async || {
        Some(room - pipe.room()?)
            .filter(|bytes| *bytes > 0)
            .context("none is")
    })
    .await?;
    wait::until("the pipe has no room for a line", async || {
        reissue().await?;
        ensure!(pipe.room()? < line, "it has");
        Ok(())
    })
    .await?;
    // While these events are made, the watch is blocked on printing the first of them.
    for _event in 0..10 {
        reissue().await?;
    }
    watch.signal(Signal::TERM)?;
    watch.output().await?.exits(0, &[])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_watch_from_before_a_snapshot_says_how_to_catch_up() -> Result<()> {
    let cluster = Cluster::init_nodes(1, &["--snapshot-log-bytes", "4096"])?;
    let mut shell = Shell::start(cluster).await?;
    let session = shell.session("a").await?;
    let watch = &*format!("watch s {}", from_now(&shell).await?);
    let (client, mut id) = (shell.http()?, 0);
    wait::until("the node has made a snapshot", async || {
        id += 1;
        client
            .acquire(&format!("s/{id}"), &session, id)
            .await?
            .ok()?;
        ensure!(shell.cluster.metric(1, "epochd_snapshot_index").await? > 0);
        Ok(())
    })
    .await?;
    // After a restart, the node has no events from before its snapshot.
    shell.cluster.terminate(1).await?;
    shell.cluster.start_all().await?;
    let advice = [
        "WATCH_COMPACTED",
        "epochctl list -o json --prefix 's'",
        "--after",
    ];
    shell.run(watch).await?.exits(1, &advice)?;
    shell.cluster.unharmed()
}
