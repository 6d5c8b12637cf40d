//! These tests kill `epochctl cluster form` after each of its steps, and run it several times at
//! once.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Stdio;

use anyhow::{Result, ensure};
use futures::future::try_join_all;

use super::hosts::Hosts;

/// Runs the command until it succeeds, and kills it whenever it has stored an entry or reported a
/// change. Returns the number of kills.
async fn kill_after_each_step(hosts: &Hosts, more: &str) -> Result<usize> {
    let log = hosts.local.path().join("form.log");
    let has_reported = || {
        anyhow::Ok(
            fs::read_to_string(&log)?
                .lines()
                .any(|line| !line.contains("waiting: ")),
        )
    };
    for kills in 0..100 {
        let before = hosts.entries()?;
        let mut command = hosts.form_command(more)?;
        let mut run = command
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .kill_on_drop(true)
            .spawn()?;
        // Poll without a pause, because two steps may be a millisecond apart.
        while hosts.entries()? == before && !has_reported()? {
            if let Some(status) = run.try_wait()? {
                ensure!(status.success(), "{}", fs::read_to_string(&log)?);
                return Ok(kills);
            }
            tokio::task::yield_now().await;
        }
        run.kill().await?;
    }
    anyhow::bail!("the runs make no progress: {}", fs::read_to_string(&log)?)
}

/// Checks that there was only one cluster, and that no node id was used on two disks. The check
/// uses the nodes' own logs, which outlive their disks.
fn check_enrolments(hosts: &Hosts, disks: usize) -> Result<()> {
    let mut enrolments = Vec::new();
    for host in hosts.local.ids() {
        enrolments.extend(
            hosts
                .local
                .log(host)?
                .into_iter()
                .filter(|line| line["message"] == "enrolled"),
        );
    }
    let distinct = |field| {
        enrolments
            .iter()
            .map(|line| line[field].to_string())
            .collect::<BTreeSet<_>>()
            .len()
    };
    assert_eq!(
        (enrolments.len(), distinct("node"), distinct("cluster")),
        (disks, disks, 1)
    );
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn forming_and_replacing_continue_after_a_kill_at_each_step() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        ensure!(kill_after_each_step(&hosts, "").await? > 1);
        let epoch = hosts.grant().await?;
        hosts.wipe(2).await?;
        ensure!(kill_after_each_step(&hosts, "--replace").await? > 1);
        assert_eq!(hosts.voters().await?.len(), 3);
        ensure!(hosts.grant().await? > epoch);
        check_enrolments(&hosts, 4)
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn three_runs_at_once_agree() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        let mut pins = BTreeSet::new();
        for lost in [None, Some(1), Some(2)] {
            if let Some(host) = lost {
                hosts.wipe(host).await?;
            }
            let results = try_join_all((0..3).map(|_| hosts.formed("--replace"))).await?;
            pins.extend(results.iter().map(|formed| formed["pin"].to_string()));
            assert_eq!((pins.len(), hosts.voters().await?.len()), (1, 3));
            hosts.grant().await?;
        }
        check_enrolments(&hosts, 5)
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_learner_that_another_command_added_never_lends_its_id() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        hosts.formed("").await?;
        hosts.wipe(3).await?;
        hosts.operate("member remove 3").await?;
        hosts.operate("key retire --node 3").await?;
        let added = hosts
            .operate(&format!(
                "member add {}",
                hosts.local.addresses(3)?.join(",")
            ))
            .await?;
        assert_eq!(added["node"], 4);
        hosts.formed("").await?;
        assert_eq!(hosts.voters().await?, [1, 2, 5]);
        Ok(())
    }
}
