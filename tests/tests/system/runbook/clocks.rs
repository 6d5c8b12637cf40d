//! This file tests "A clock is wrong", after all clocks were far ahead.

use anyhow::{Result, ensure};
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;
use epoch_tests::shell::Shell;

use super::guards::Guards;
use super::{becomes_healthy, finding, keys_in, new_grant, save, verifies};

const DAY_MS: u64 = 86_400_000;

async fn start(nodes: u16) -> Result<Shell> {
    let mut cluster = Cluster::init_nodes(nodes, &[])?;
    cluster.make_bendable()?;
    Shell::start(cluster).await
}

/// Sets all clocks ahead until the cluster has granted at that time, and then corrects them. The
/// nodes renew the trust bundle meanwhile, so `days` must be more than a third of its lifetime.
async fn visit_the_future(shell: &Shell, days: u64) -> Result<()> {
    let cluster = &shell.cluster;
    let bend = |ms: u64| {
        let mut ids = cluster.ids().into_iter();
        ids.try_for_each(|id| cluster.bend(id, ms.cast_signed()))
    };
    let far_ms = unix_ms() + (days - 1) * DAY_MS;
    bend(days * DAY_MS)?;
    eventually!(epoch_core::epoch_time::ms_of(new_grant(shell).await?.epoch) > far_ms);
    eventually!(number(&shell.json("key list").await?, "sequence")? > 1);
    bend(0)?;
    finding(cluster, 1, "time_poisoned").await.map(drop)
}

async fn state(shell: &Shell, statement: &str) -> Result<()> {
    let make = format!("statement make {statement} --root root-key.json");
    save(shell, &make, "statement.jwt").await?;
    shell.json("statement put @statement.jwt").await.map(drop)
}

/// Waits for the finding `time_ahead`, whose next step must name `remedy`.
async fn status_advises(shell: &Shell, remedy: &str) -> Result<()> {
    let ahead = finding(&shell.cluster, 1, "time_ahead").await?;
    ensure!(text(&ahead, "action")?.contains(remedy), "{ahead}");
    Ok(())
}

async fn write_by_a_current_pusher(
    shell: &Shell,
    guards: &Guards,
    grant: &JsonGrant,
) -> Result<[bool; 3]> {
    save(shell, "key bundle", "pusher.json").await?;
    guards.accept(shell, grant).await
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell, postgres): run scripts/test long"]
    async fn guards_accept_far_epochs_only_after_both_statements() -> Result<()> {
        let mut shell = start(1).await?;
        let guards = Guards::install(&shell).await?;
        visit_the_future(&shell, 15).await?;
        state(&shell, "clock --for 15d").await?;
        let grant = new_grant(&shell).await?;
        guards.update(&shell).await?;
        let accepted = write_by_a_current_pusher(&shell, &guards, &grant);
        assert_eq!(accepted.await?, [false; 3]);
        status_advises(&shell, "max-future").await?;

        state(&shell, "max-future --ahead 15d --for 15d").await?;
        guards.update(&shell).await?;
        let accepted = write_by_a_current_pusher(&shell, &guards, &grant);
        assert_eq!(accepted.await?, [true; 3]);
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_key_is_retired_although_the_bundle_was_renewed_in_the_future() -> Result<()> {
        let mut shell = start(3).await?;
        visit_the_future(&shell, 15).await?;
        state(&shell, "clock --for 15d").await?;
        state(&shell, "max-future --ahead 15d --for 15d").await?;
        eventually!(shell.run("leader transfer 3").await?.code == Some(0));
        let stolen = new_grant(&shell).await?.certificate;
        ensure!(verifies(&shell, &stolen).await?);

        shell.cluster.terminate(3).await?;
        shell.json("key retire --node 3").await?;
        ensure!(!verifies(&shell, &stolen).await?);
        ensure!(verifies(&shell, &new_grant(&shell).await?.certificate).await?);
        shell.json("key rotate --node 1").await?;
        eventually!(keys_in(&shell, "aging").await?.len() == 1);
        shell.cluster.unharmed()
    }

    /// No statement lets a guard accept epochs that are more than 366 days ahead.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell, postgres): run scripts/test long"]
    async fn years_ahead_are_undone_by_an_earlier_backup() -> Result<()> {
        let mut shell = start(1).await?;
        let guards = Guards::install(&shell).await?;
        shell.json("backup save earlier.backup").await?;
        visit_the_future(&shell, 800).await?;
        state(&shell, "clock --for 1d").await?;
        guards.update(&shell).await?;
        status_advises(&shell, "restore").await?;

        shell.cluster.kill_all()?;
        let backup = shell.cluster.path().join("earlier.backup");
        let mut restored = Shell::start(shell.cluster.restored(&backup, 0)?).await?;
        becomes_healthy(&restored).await?;
        guards.update(&restored).await?;
        let grant = new_grant(&restored).await?;
        let accepted = write_by_a_current_pusher(&restored, &guards, &grant);
        assert_eq!(accepted.await?, [true; 3]);
        shell.cluster.unharmed()?;
        restored.cluster.unharmed()
    }
}
