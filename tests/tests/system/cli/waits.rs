//! This file tests `epochctl acquire` with `--wait` and `--lock-delay`.

use anyhow::{Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::shell::Shell;
use rustix::process::Signal;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_wait_ends_by_time_out_signal_cancellation_or_grant() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (a, b) = (shell.session("a").await?, shell.session("b").await?);
    let held = shell.acquire("s", &a).await?;
    let wait = |time, id: u64| format!("acquire s --session {b} --wait {time} --request-id {id}");
    let start_waiting = async |id| {
        let waiting = shell.spawn(wait("10m", id))?;
        shell.until("s", "waiting", 1).await.map(|_state| waiting)
    };
    shell.fails(wait("100ms", 1), 3, "WAIT_EXPIRED").await?;
    for (signal, id) in [(Signal::INT, 2), (Signal::TERM, 3)] {
        let waiting = start_waiting(id).await?;
        waiting.signal(signal)?;
        waiting.output().await?.exits(3, &["WAIT_CANCELLED"])?;
        assert_eq!(shell.json("get s").await?["waiting"], 0);
    }

    let waiting = start_waiting(4).await?;
    shell.fails(wait("1m", 5), 3, "ALREADY_WAITING").await?;
    let cancel = &*format!("cancel-wait s --session {b} --request-id 4");
    assert_eq!(shell.json(cancel).await?["cancelled"], true);
    waiting.output().await?.exits(3, &["WAIT_CANCELLED"])?;
    ensure!(shell.table(cancel).await?.contains("no such wait"));

    let waiting = start_waiting(6).await?;
    assert_eq!(shell.json("get s").await?["queue"][0]["holder"], "b");
    ensure!(shell.table("get s").await?.contains("AHEAD"));
    ensure!(shell.table("list").await?.contains("WAITING"));
    shell.json(format!("release s {held}")).await?;
    waiting.output().await?.exits(0, &[])?;
    assert_eq!(shell.json("get s").await?["holder"], "b");

    a_revoke_ends_a_lock_delay(&shell, &a).await?;
    shell.cluster.unharmed()
}

async fn a_revoke_ends_a_lock_delay(shell: &Shell, next: &str) -> Result<()> {
    // The session must outlast the start of the next command.
    let short = shell.json("session open --holder short --ttl 3s").await?;
    let short = text(&short, "session_id")?;
    shell
        .json(format!("acquire d --lock-delay 10m --session {short}"))
        .await?;
    assert_eq!(shell.until("d", "held", false).await?["delayed"], true);
    shell
        .fails(format!("acquire d --session {next}"), 3, "LOCK_DELAYED")
        .await?;
    for line in ["get d", "revoke d"] {
        ensure!(shell.table(line).await?.contains("lock delay"), "{line}");
    }
    shell.acquire("d", next).await.map(drop)
}
