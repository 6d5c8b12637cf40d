//! This file tests that a warning comes before a disk fills up, a token expires, or the chain of
//! trust bundles reaches its limit.

use std::ffi::OsString;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, text};
use epoch_tests::grants::JsonGrant;
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, token_hash, wait};
use serde_json::json;

use super::status_becomes;

/// A script that gives a node its own small disks for its data (`$1`) and its backups (`$2`), and
/// runs the node.
const ON_SMALL_DISKS: &str = r#"set -e
cp -a "$1" "$1.copy" && mkdir "$2"
mount -t tmpfs -o size=512m data "$1"
mount -t tmpfs -o size=10m backups "$2"
cp -a "$1.copy/." "$1"
shift 2 && exec "$@""#;

pub(super) fn on_small_disks(data: &str, backups: &str) -> Vec<OsString> {
    let unshare = ["unshare", "--map-root-user", "--mount", "sh", "-c"];
    let script = [ON_SMALL_DISKS, "sh", data, backups];
    unshare.into_iter().chain(script).map(Into::into).collect()
}

async fn fill_disks(mut cluster: Cluster) -> Result<()> {
    let data = cluster.folder(3).display().to_string();
    let backups = format!("{data}.backups");
    cluster.start_node(1)?;
    cluster.start_node(2)?;
    cluster.all_ready().await?;
    cluster.launcher = on_small_disks(&data, &backups);
    cluster.set_environment(3, "EPOCHD_BACKUP_DIR", &backups)?;
    cluster.start_all().await?;
    status_becomes(&cluster, &[], 1).await?;
    for (disk, folder, kind) in [
        ("backup", backups, "backup_disk_nearly_full"),
        ("data", data, "disk_nearly_full"),
    ] {
        let label = format!("disk=\"{disk}\"");
        let bytes = async |name| cluster.labelled_metric(3, name, &[&label]).await;
        let wanted = bytes("epochd_disk_wanted_bytes").await?;
        let spare = bytes("epochd_disk_free_bytes").await? - wanted;
        let filler = format!("/proc/{}/root{folder}/filler", cluster.pid(3)?);
        fs::write(&filler, vec![0; usize::try_from(spare + wanted / 10)?])?;
        let status = status_becomes(&cluster, &[kind], 1).await?;
        ensure!(text(&status["health"]["findings"][0], "problem")?.contains("node 3"));
        ensure!(bytes("epochd_disk_free_bytes").await? < wanted);
        fs::remove_file(filler)?;
        status_becomes(&cluster, &[], 1).await?;
    }
    cluster.unharmed()
}

/// Fills the disk that a node's data and backups share, until it is nearly full.
async fn crowd_the_backups(mut cluster: Cluster) -> Result<()> {
    let data = cluster.folder(1).display().to_string();
    let unused = format!("{data}.backups");
    cluster.launcher = on_small_disks(&data, &unused);
    cluster.set_environment(1, "EPOCHD_BACKUP_DEFAULT_DIR", format!("{data}/backups"))?;
    cluster.set_environment(1, "EPOCHD_BACKUP_INTERVAL", "1s")?;
    cluster.start_all().await?;
    eventually!(cluster.log_count(1, "backup written")? > 0);
    let filler = format!("/proc/{}/root{data}/filler", cluster.pid(1)?);
    let disk = rustix::fs::statvfs(format!("/proc/{}/root{data}", cluster.pid(1)?))?;
    let spare = disk.f_bavail * disk.f_frsize - (40 << 20);
    fs::write(&filler, vec![0; usize::try_from(spare)?])?;
    let kinds = [
        "disk_nearly_full",
        "backup_disk_nearly_full",
        "backup_too_old",
    ];
    status_becomes(&cluster, &kinds, 0).await?;
    ensure!(
        cluster
            .raw_log(1)?
            .contains("too little room on the data disk")
    );
    JsonGrant::acquire(&cluster.leader_client().await?, "goes-on").await?;
    fs::remove_file(filler)?;
    status_becomes(&cluster, &[], 0).await.map(drop)
}

async fn age_a_token(mut cluster: Cluster) -> Result<()> {
    cluster.make_bendable()?;
    cluster.start_all().await?;
    let client = cluster.client(1)?.clone();
    let add = async |principal: &str, label: &str, ttl: Option<&str>| {
        let token =
            json!({"principal": principal, "label": label, "hash": token_hash(label), "ttl": ttl});
        client.post("/v1/tokens/add", &token).await?.ok()
    };
    add("worker", "first", Some("10h")).await?;
    add("ops", "ops", None).await?;
    add("tenant", "tenant", None).await?;
    status_becomes(&cluster, &[], 0).await?;

    cluster.bend(1, 9 * 3_600_000)?;
    let status = status_becomes(&cluster, &["token_expiring"], 0).await?;
    let problem = text(&status["health"]["findings"][0], "problem")?;
    ensure!(
        problem.starts_with("the token first of worker expires in"),
        "{problem}"
    );
    assert_eq!(cluster.metric(1, "epochd_tokens_expiring").await?, 1);
    add("worker", "second", Some("10h")).await?;
    status_becomes(&cluster, &[], 0).await?;

    let file = cluster.path().join("ops.token").display().to_string();
    fs::write(&file, "ops")?;
    for (principal, verbs) in [("ops", "operate"), ("tenant", "read")] {
        let grant = [
            "--token-file",
            &file,
            "permission",
            "grant",
            principal,
            "--all",
            "--verbs",
            verbs,
        ];
        cluster.epochctl_ok(&grant).await?;
    }
    cluster.bend(1, 18 * 3_600_000)?;
    let seen_by = async |token| client.with_token(Some(token)).cluster().await;
    eventually!(seen_by("ops").await?["expiring_tokens"]["label"] == "second");
    let status = seen_by("tenant").await?.to_string();
    ensure!(
        status.contains("token_expiring") && !status.contains("worker"),
        "{status}"
    );
    cluster.unharmed()
}

/// Lengthens the chain only to one per cent of its limit, because each bundle takes a quarter of a
/// second. A unit test covers the warning's threshold.
async fn lengthen_the_chain(cluster: Cluster) -> Result<()> {
    let mut shell = Shell::start(cluster).await?;
    let client = shell.http()?;
    let chain_percent =
        async || anyhow::Ok(client.cluster().await?["bundle"]["chain_percent"].as_u64());
    let keys = async || array(&client.get("/v1/keys", &[]).await?.ok()?, "keys").cloned();
    for _ in 0..6 {
        client.post("/v1/keys/rotate", &json!({})).await?.ok()?;
        let added = wait::until("a new key is in the bundle", async || {
            keys()
                .await?
                .into_iter()
                .find(|key| key["state"] == "aging")
                .context("none")
        });
        let retire = json!({"kid": added.await?["kid"]});
        client.post("/v1/keys/retire", &retire).await?.ok()?;
        eventually!(keys().await?.len() == 1);
    }
    assert_eq!(chain_percent().await?, Some(1));
    let metrics = shell
        .cluster
        .admin(1)?
        .get("/metrics", &[])
        .await?
        .ok_text()?;
    ensure!(metrics.contains("epochd_bundle_chain_full_ratio{node=\"1\"} 0.01\n"));

    fs::write(
        shell.cluster.path().join("chain.json"),
        shell.table("key bundle").await?,
    )?;
    let next = shell
        .table("key sign chain.json --root root-key.json")
        .await?;
    shell.table(["key", "submit", next.trim()]).await?;
    assert_eq!(chain_percent().await?, None);
    shell.cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn the_leader_names_a_peer_whose_disk_is_nearly_full() -> Result<()> {
        fill_disks(Cluster::init()?).await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn backups_stop_before_they_fill_the_data_disk_and_status_says_so() -> Result<()> {
        crowd_the_backups(Cluster::init_nodes(1, &[])?).await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn an_expiring_token_is_reported_until_it_has_a_successor() -> Result<()> {
        age_a_token(Cluster::init_nodes(1, &[])?).await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn the_chain_of_bundles_fills_until_the_root_key_restarts_it() -> Result<()> {
        lengthen_the_chain(Cluster::init_nodes(1, &[])?).await
    }
}
