//! This file tests that `member ok-to-stop` allows only the stops that grants survive.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run_epochctl;
use epoch_tests::grants::JsonGrant;

use super::status_becomes;
use super::warnings::on_small_disks;

async fn ask_and_stop(mut cluster: Cluster) -> Result<()> {
    let endpoints = cluster.endpoints();
    let ask = async |node: &str, wait: &[&str]| {
        let line = [&["member", "ok-to-stop", node, "--deadline=2s"], wait].concat();
        run_epochctl(&endpoints, &line).await
    };
    let patiently = ["--wait", "50s"];
    let [leader, first, second] = cluster.roles().await?;
    let [address, ..] = cluster.addresses(first)?;
    ask(&address, &patiently).await?.exits(0, &[])?;
    cluster.kill(first)?;
    // The leader has not noticed the failure yet.
    for node in [second, leader] {
        let refused = ask(&node.to_string(), &[]).await?;
        refused.exits(6, &["must not stop now"])?;
    }
    ask(&address, &patiently).await?.exits(0, &[])?;
    ask("9", &[]).await?.exits(6, &["node 9 is no member"])?;

    cluster.start_node(first)?;
    ask(&leader.to_string(), &patiently).await?.exits(0, &[])?;
    cluster.kill(leader)?;
    JsonGrant::acquire(&cluster.leader_client().await?, "goes-on").await?;

    cluster.kill_all()?;
    ask(&second.to_string(), &[]).await?.exits(6, &[])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_may_stop_only_while_grants_go_on_without_it() -> Result<()> {
    ask_and_stop(Cluster::start().await?).await
}

/// Waits until node 2 may stop. Right after the start, one node may not know yet that the others sign.
async fn second_may_stop(cluster: &Cluster) -> Result<()> {
    let ask = ["member", "ok-to-stop", "2", "--wait", "50s"];
    cluster.epochctl_ok(&ask).await.map(drop)
}

/// Checks that node 2 must not stop, for a reason that contains `why`. The fault may not have been
/// measured yet.
async fn second_must_stay(cluster: &Cluster, why: &str) -> Result<()> {
    let refused = cluster.epochctl(&["member", "ok-to-stop", "2"]).await?;
    refused.exits(6, &["node 2 must not stop now", why])
}

/// Fills the disk of node 3, which goes on storing entries in the allocated part of its log.
async fn fill_the_third_disk(cluster: &mut Cluster) -> Result<()> {
    let data = cluster.folder(3).display().to_string();
    cluster.start_node(1)?;
    cluster.start_node(2)?;
    cluster.all_ready().await?;
    cluster.launcher = on_small_disks(&data, &format!("{data}.backups"));
    cluster.start_all().await?;
    second_may_stop(cluster).await?;
    let disk = format!("/proc/{}/root{data}", cluster.pid(3)?);
    let space = rustix::fs::statvfs(&disk)?;
    // Leave a little room, or the node could exit before it is asked about.
    let filler = fs::File::create(format!("{disk}/filler"))?;
    let bytes = space.f_bavail * space.f_frsize - (4 << 20);
    rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
    second_must_stay(cluster, "the disk of node 3 is too full").await?;
    status_becomes(cluster, &["disk_nearly_full"], 0)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn no_voter_may_stop_or_leave_while_anothers_disk_is_full() -> Result<()> {
    let mut cluster = Cluster::init()?;
    fill_the_third_disk(&mut cluster).await?;
    let removal = cluster.epochctl(&["member", "remove", "2"]).await?;
    let is_refused = removal.code != Some(0) && removal.stderr.contains("node 3 is too full");
    ensure!(is_refused, "{}", removal.stderr);
    cluster.epochctl_ok(&["member", "remove", "3"]).await?;
    JsonGrant::acquire(cluster.client(1)?, "goes-on").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn no_voter_may_stop_once_an_idle_disk_hangs() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    second_may_stop(&cluster).await?;
    cluster.slow_disk(3, 60_000)?;
    second_must_stay(&cluster, "the disk of node 3").await
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
    async fn nodes_of_the_release_are_judged_too() -> Result<()> {
        ask_and_stop(crate::health::of_the_release(3)?.started().await?).await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (shell, last-release): run scripts/test long"]
    async fn a_full_disk_of_the_release_is_noticed_too() -> Result<()> {
        fill_the_third_disk(&mut crate::health::of_the_release(3)?).await
    }
}
