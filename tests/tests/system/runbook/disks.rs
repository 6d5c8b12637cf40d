//! This file tests "A disk or a link is slow" and "A disk is bad".

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_proto::health::FLUSH_HANGS_MS;
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::grants::take;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, folder};

use super::{becomes_healthy, finding, new_grant};

/// Rolls the disks of nodes 1 and 2 back to a time before the record `kept` was written, and starts
/// them. Only the stopped node 3 still has that record.
async fn roll_a_majority_back() -> Result<Shell> {
    let mut shell = Shell::with_nodes(3).await?;
    shell.cluster.agreed().await?;
    shell.cluster.kill_all()?;
    let folders = [1, 2].map(|id| shell.cluster.folder(id));
    for data in &folders {
        folder::copy(data, &data.with_extension("old"))?;
    }
    shell.cluster.start_all().await?;
    let grant = shell.acquire("kept", &shell.session("ann").await?).await?;
    shell.json(format!("record put kept ann {grant}")).await?;
    take(&shell.http()?, "later", 10).await?;
    shell.cluster.agreed().await?;
    for id in [3, 1, 2] {
        shell.cluster.terminate(id).await?;
    }
    for data in &folders {
        folder::roll_back(&data.with_extension("old"), data)?;
    }
    shell.cluster.start_node(1)?;
    shell.cluster.start_node(2)?;
    Ok(shell)
}

/// Restores the cluster from the folder of node 3. It must have the record `kept` again.
async fn restores_the_record(mut shell: Shell) -> Result<()> {
    shell.cluster.kill_all()?;
    let backup = shell.cluster.path().join("last.backup");
    let mut save = epochd(["backup", "--data-dir"])?;
    save.arg(shell.cluster.folder(3)).arg(&backup);
    run(&mut save).await?.exits(0, &[])?;
    let mut restored = Shell::start(shell.cluster.restored(&backup, 0)?).await?;
    becomes_healthy(&restored).await?;
    ensure!(restored.table("record get kept").await?.contains("ann"));
    restored
        .acquire("kept", &restored.session("bob").await?)
        .await?;
    shell.cluster.unharmed()?;
    restored.cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test slow"]
    async fn grants_resume_when_hung_disks_and_slow_links_are_repaired() -> Result<()> {
        let mut cluster = Cluster::init()?;
        cluster.make_bendable()?;
        let proxies = Proxies::install_between(&mut cluster)?;
        let mut shell = Shell::start(cluster).await?;
        let cluster = &shell.cluster;
        let slow_down = |ms: u64| {
            let mut ids = cluster.ids().into_iter();
            ids.try_for_each(|id| cluster.slow_disk(id, ms.cast_signed()))
        };
        let leader = cluster.leader().await?;
        slow_down(2 * FLUSH_HANGS_MS)?;
        finding(cluster, leader, "disk_hangs").await?;
        slow_down(0)?;
        new_grant(&shell).await?;
        becomes_healthy(&shell).await?;

        proxies.pass(Pass::Far(Duration::from_millis(500)));
        finding(cluster, 1, "link_slow").await?;
        proxies.pass(Pass::All);
        becomes_healthy(&shell).await?;
        new_grant(&shell).await?;
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test slow"]
    async fn the_intact_node_restores_what_a_lost_majority_has_forgotten() -> Result<()> {
        let mut shell = roll_a_majority_back().await?;
        shell.cluster.start_node(3)?;
        eventually!(
            text(&finding(&shell.cluster, 3, "no_majority").await?, "problem")?.contains("lost")
        );
        restores_the_record(shell).await
    }
}
