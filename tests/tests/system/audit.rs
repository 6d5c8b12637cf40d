//! This file tests history archives that are exported from real clusters. `epochd-history` tests
//! the archive checks themselves, on forged archives.

mod export;
mod outsider;
mod witness;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::command_line::{ProcessOutput, epochctl, run, run_offline};
use epoch_tests::grants::take;
use epoch_tests::{eventually, folder};
use serde_json::Value;

/// An archive that was exported from a real cluster. All later versions must verify it.
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/samples/history-1.jsonl");
const SAMPLE_PIN: &str =
    "epochd-root:e4441a58-7828-45bb-8c34-c0143e07d015:hC3tsUL786Jzd1-umrk9d6kV87dwVnn7KNdyJ-sV3xM";

/// Runs `epochctl history` in the cluster's folder, with JSON output.
async fn history(cluster: &Cluster, line: &str) -> Result<ProcessOutput> {
    let line = format!("-o json history {line}");
    run(epochctl(&cluster.endpoints(), line.split(' '))?.current_dir(cluster.path())).await
}

async fn export(cluster: &Cluster, line: &str) -> Result<Value> {
    history(cluster, &format!("export {line}")).await?.json()
}

async fn verify(cluster: &Cluster, line: &str) -> Result<ProcessOutput> {
    history(cluster, &format!("verify --pin {} {line}", cluster.pin()?)).await
}

/// Adds `count` entries to the history.
async fn grow(cluster: &Cluster, prefix: &str, count: u64) -> Result<()> {
    take(&cluster.leader_client().await?, prefix, count)
        .await
        .map(drop)
}

/// Copies all disks, exports five more entries as `lost`, and rolls all disks back.
async fn roll_back_all_disks(cluster: &mut Cluster) -> Result<()> {
    let restart = async |cluster: &mut Cluster, change: fn(&Path, &Path) -> Result<()>| {
        cluster.kill_all()?;
        for id in cluster.ids() {
            change(
                &cluster.path().join(format!("copy{id}")),
                &cluster.folder(id),
            )?;
        }
        cluster.start_all().await
    };
    restart(cluster, |copy, data| folder::copy(data, copy)).await?;
    grow(cluster, "lost", 5).await?;
    export(cluster, "lost").await?;
    restart(cluster, folder::roll_back).await
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_stored_archive_verifies_offline_and_not_with_one_changed_event() -> Result<()> {
    let verify =
        async |file: &str| run_offline(["history", "verify", file, "--pin", SAMPLE_PIN]).await;
    verify(SAMPLE).await?.exits(0, &[])?;
    let file = tempfile::NamedTempFile::new()?;
    fs::write(
        &file,
        fs::read_to_string(SAMPLE)?.replacen("\"ttl\"", "\"closed\"", 1),
    )?;
    let name = file.path().to_string_lossy();
    verify(&name).await?.exits(1, &[&name, "signed root"])?;
    verify("missing").await?.exits(2, &["cannot read"])
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_undeclared_rollback_of_all_disks_shows_as_a_shortened_log_and_then_a_fork() -> Result<()>
{
    let cluster = &mut Cluster::start().await?;
    roll_back_all_disks(cluster).await?;
    history(cluster, "export lost")
        .await?
        .exits(1, &["never overwritten"])?;
    for (finding, entries) in [("shortened", 2), ("forked", 9)] {
        grow(cluster, finding, entries).await?;
        history(cluster, "export new --after lost")
            .await?
            .exits(1, &[finding])?;
        ensure!(!cluster.path().join("new").exists());
        export(cluster, &entries.to_string()).await?;
        verify(cluster, &entries.to_string()).await?.exits(0, &[])?;
        verify(cluster, &format!("lost {entries}"))
            .await?
            .exits(1, &[finding])?;
    }
    cluster.unharmed()
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn archives_continue_over_a_key_rotation_and_a_restore() -> Result<()> {
    let old = &mut Cluster::init_as(&["--key-max-age", "1s"])?
        .started()
        .await?;
    grow(old, "kept", 2).await?;
    export(old, "a").await?;
    let backup = old.path().join("backup");
    old.epochctl_ok(&["backup", "save", &backup.to_string_lossy()])
        .await?;
    let keys = history(old, "keys").await?.json()?;
    old.epochctl_ok(&["key", "rotate"]).await?;
    eventually!(
        old.epochctl_ok(&["key", "list"])
            .await?
            .matches("verifying")
            .count()
            == 3
    );
    for key in array(&keys, "keys")? {
        old.epochctl_ok(&["key", "retire", "--", key["kid"].as_str().unwrap()])
            .await?;
    }
    eventually!(
        !old.epochctl_ok(&["key", "list"])
            .await?
            .contains("retiring")
    );
    grow(old, "lost", 4).await?;
    assert_eq!(export(old, "b --after a").await?["first"], 3);
    fs::write(
        old.path().join("chain"),
        old.epochctl_ok(&["key", "bundle"]).await?,
    )?;
    verify(old, "a b --bundle chain").await?.exits(0, &[])?;
    verify(old, "a --bundle chain")
        .await?
        .exits(1, &["not current"])?;
    old.unharmed()?;
    old.kill_all()?;

    let new = &mut old.restored(&backup, 0)?.started().await?;
    for name in ["a", "b"] {
        fs::copy(old.path().join(name), new.path().join(name))?;
    }
    grow(new, "kept", 1).await?;
    export(new, "c --after b").await?;
    let log = &verify(new, "a b c").await?.json()?["logs"][1];
    ensure!(
        log["lost_entries"] == 4 && log["first"] == 0 && log["size"] == 4,
        "{log}"
    );
    ensure!(log["backup"]["origin"] == keys["origin"]);
    new.unharmed()
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn two_holders_on_both_sides_of_a_restore_fail_the_audit() -> Result<()> {
    let old = &mut Cluster::start().await?;
    export(old, "begun").await?;
    let backup = old.path().join("backup");
    old.epochctl_ok(&["backup", "save", &backup.to_string_lossy()])
        .await?;
    let new = &mut old.restored(&backup, 0)?.started().await?;
    grow(old, "both", 1).await?;
    export(old, "a").await?;
    fs::copy(old.path().join("a"), new.path().join("a"))?;
    grow(new, "other", 1).await?;
    export(new, "b").await?;
    let report = verify(new, "a b").await?.json()?;
    assert_eq!(report["logs"][0]["outlived_restore"], true);
    grow(new, "both", 1).await?;
    export(new, "c --after b").await?;
    verify(new, "a b c")
        .await?
        .exits(1, &["two holders at once", "stop the old nodes"])?;
    old.unharmed()?;
    new.unharmed()
}
