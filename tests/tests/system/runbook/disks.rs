//! This file tests "A disk or a link is slow", "A disk fills up" and "A disk is bad".

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_proto::health::FLUSH_HANGS_MS;
use epoch_proto::v1::PutRecordRequest;
use epoch_tests::cluster::{Cluster, LeaderChange, text};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::grants::take;
use epoch_tests::proxy::{Pass, Proxies};
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, folder, scale};

use super::{becomes_healthy, finding, new_grant};

/// A script that moves the backups in the folder `$1` to a small disk, fills that disk, and runs
/// the node.
const ON_A_FULL_BACKUP_DISK: &str = r#"set -e
cp -a "$1" "$1.copy"
mount -t tmpfs -o size=1m backups "$1"
cp -a "$1.copy/." "$1"
cat /dev/zero > "$1/filler" 2> /dev/null || true
shift && exec "$@""#;

/// Rolls the disks of nodes 1 and 2 back to a time before the record `kept` was written, and starts
/// them. Only the stopped node 3 still has that record. Also returns the term at that time.
async fn roll_a_majority_back() -> Result<(Shell, u64)> {
    let mut shell = Shell::with_nodes(3).await?;
    shell.cluster.agreed().await?;
    shell.cluster.kill_all()?;
    let folders = [1, 2].map(|id| shell.cluster.folder(id));
    for data in &folders {
        folder::copy(data, &data.with_extension("old"))?;
    }
    shell.cluster.start_all().await?;
    // Let node 3 lead, because only a leader is sure to learn what its peers have acknowledged.
    shell.cluster.agreed().await?;
    shell.json("leader transfer 3").await?;
    let grant = shell.acquire("kept", &shell.session("ann").await?).await?;
    shell.json(format!("record put kept ann {grant}")).await?;
    take(&shell.http()?, "later", 10).await?;
    shell.cluster.agreed().await?;
    let (term, _) = shell.cluster.leadership(3).await?;
    // A node saves what it knows of its peers once a second.
    let peers_file = shell.cluster.folder(3).join("peers.json");
    let saved_term = |id: &str| {
        let text = fs::read_to_string(&peers_file)?;
        let mut documents = serde_json::Deserializer::from_str(&text).into_iter();
        let saved: serde_json::Value = documents.next().transpose()?.unwrap_or_default();
        anyhow::Ok(saved["peers"][id]["position"]["last"]["leader_id"]["term"].as_u64())
    };
    eventually!(saved_term("1")? == Some(term) && saved_term("2")? == Some(term));
    for id in [3, 1, 2] {
        shell.cluster.terminate(id).await?;
    }
    for data in &folders {
        folder::roll_back(&data.with_extension("old"), data)?;
    }
    shell.cluster.start_node(1)?;
    shell.cluster.start_node(2)?;
    Ok((shell, term))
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
    #[ignore = "takes long: run scripts/test long"]
    async fn backups_resume_on_a_full_disk_once_fewer_are_kept() -> Result<()> {
        let mut cluster = Cluster::init_nodes(1, &["--backup-interval=1s"])?;
        let backups = cluster.path().join("backups").display().to_string();
        cluster.set_environment(1, "EPOCHD_BACKUP_DIR", &backups)?;
        cluster.start_all().await?;
        eventually!(cluster.log_count(1, "backup written")? >= 4);
        cluster.terminate(1).await?;
        let written = cluster.log_count(1, "backup written")?;

        let unshare = ["unshare", "--map-root-user", "--mount", "sh", "-c"];
        let script = [ON_A_FULL_BACKUP_DISK, "sh", &backups];
        cluster.launcher = unshare.into_iter().chain(script).map(Into::into).collect();
        cluster.set_environment(1, "EPOCHD_BACKUP_KEEP", "2")?;
        cluster.start_all().await?;
        eventually!(cluster.log_count(1, "backup written")? > written);
        cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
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
    #[ignore = "takes long: run scripts/test long"]
    async fn a_shorter_history_makes_room_and_cleared_records_after_two_snapshots() -> Result<()> {
        const MIB: u64 = 1 << 20;
        let cluster = Cluster::init_nodes(1, &["--log-segment-bytes=65536"])?;
        let mut shell = Shell::start(cluster).await?;
        let data = shell.cluster.folder(1);
        let client = shell.cluster.library_client()?;
        let session = scale::open(&client, "worker").await?;
        for number in 1..=6_000 {
            // Long random names fill the history quickly.
            let name = (0..15).map(|_| uuid::Uuid::new_v4().simple().to_string());
            let scope = format!("jobs/{}", name.collect::<String>());
            let epoch = scale::acquire(&client, &scope, &session, number).await?;
            let record = PutRecordRequest {
                scope,
                epoch,
                session_id: session.clone(),
                value: rand::random_iter().take(1_000).collect(),
                ..PutRecordRequest::default()
            };
            client.record_put(record).await?;
        }
        shell.json(["session", "close", "--", &session]).await?;
        shell.cluster.purge_log(1).await?;

        let history = data.join("history");
        eventually!(folder::bytes(&history)? > MIB);
        shell.cluster.terminate(1).await?;
        shell
            .cluster
            .set_environment(1, "EPOCHD_HISTORY_MAX_BYTES", "1MiB")?;
        shell.cluster.start_all().await?;
        // The newest file, of up to 2 MiB, can go only after the next block of entries has closed it.
        take(&shell.http()?, "more", 300).await?;
        eventually!(folder::bytes(&history)? <= MIB);

        let before = folder::bytes(&data)?;
        shell.json("record clear --prefix jobs/ --yes").await?;
        shell.cluster.purge_log(1).await?;
        eventually!(folder::bytes(&data)? < before / 2);
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn the_intact_node_restores_what_a_lost_majority_has_forgotten() -> Result<()> {
        let (mut shell, _) = roll_a_majority_back().await?;
        shell.cluster.start_node(3)?;
        eventually!(
            text(&finding(&shell.cluster, 3, "no_majority").await?, "problem")?.contains("lost")
        );
        restores_the_record(shell).await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_whose_leader_lacks_an_entry_restores_that_entry() -> Result<()> {
        let (mut shell, term) = roll_a_majority_back().await?;
        // Without this file, node 3 does not know what its peers had acknowledged.
        fs::remove_file(shell.cluster.folder(3).join("peers.json"))?;
        // Node 3 follows only a leader of a later term. Its own stop may have begun the next one.
        shell.cluster.leader().await?;
        while shell.cluster.leadership(1).await?.0 <= term + 2 {
            shell.cluster.change_leader(LeaderChange::Transfer).await?;
        }
        let refusal = shell.cluster.start_fails(3, 70).await?;
        ensure!(refusal.contains("lacks entry"), "{refusal}");
        restores_the_record(shell).await
    }
}
