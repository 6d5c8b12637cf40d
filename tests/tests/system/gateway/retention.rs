//! This file tests that a running gateway follows the retention that `epochctl guard` sets in its
//! ledger.

use std::path::Path;

use anyhow::Result;
use epoch_tests::command_line::{Arguments as _, ProcessOutput};
use epoch_tests::eventually;
use epochctl_drill::launcher::folder;
use uuid::Uuid;

use super::answer::Call as _;
use super::site::{BY_PATH, Site};

/// Runs `epochctl guard` as the ledger's owner.
pub(super) async fn guard(site: &Site, line: &str) -> Result<ProcessOutput> {
    let database = match &site.postgres {
        Some(postgres) => postgres.url("test", "db"),
        None => site.ledger.clone(),
    };
    let line = format!("guard {line} --database {database}");
    site.cluster.epochctl(&line.words()).await
}

/// Restarts the cluster, and calls `change` while it is down. `change` gets two folders: one for a
/// copy of the node's data, and the node's data folder.
async fn restart_cluster(site: &mut Site, change: fn(&Path, &Path) -> Result<()>) -> Result<()> {
    site.cluster.kill_all()?;
    change(&site.path("copy"), &site.cluster.folder(1))?;
    site.cluster.start_all().await
}

on_both_ledgers!(a_grant_that_a_rollback_revives_cannot_write_to_its_forgotten_scope);
async fn a_grant_that_a_rollback_revives_cannot_write_to_its_forgotten_scope(
    mut site: Site,
) -> Result<()> {
    let gateway = site.gateway(BY_PATH).await?;
    guard(&site, "install --set intent_age=1s")
        .await?
        .exits(0, &[])?;
    guard(&site, "forget job- --after 1s")
        .await?
        .exits(0, &[])?;
    let mut stuck = site.grant("job-1").await?;
    restart_cluster(&mut site, |copy, data| folder::copy(data, copy)).await?;
    let retry = site.successor(&stuck).await?;
    let monthly = site.grant("monthly").await?;
    for grant in [&monthly, &retry] {
        gateway.write(grant, "mail").answer().await?.is(200);
    }

    let floor_after_a_write = async || {
        let other = site.grant(&Uuid::new_v4().to_string()).await?;
        gateway.write(&other, "1").answer().await?.is(200);
        let status = guard(&site, "status -o json").await?.json()?;
        anyhow::Ok(status["forgetting"][0]["floor"]["epoch"].as_u64())
    };
    eventually!(floor_after_a_write().await? == Some(retry.epoch));
    gateway.write(&monthly, "mail").answer().await?.is(200);
    assert_eq!(site.upstream.count("monthly"), 2);

    guard(&site, "forget job- --off").await?.exits(0, &[])?;
    restart_cluster(&mut site, folder::roll_back).await?;
    let revived = site
        .cluster
        .client(1)?
        .acquire("job-1", &stuck.session, 1)
        .await?
        .ok()?;
    assert_eq!(revived["epoch"], stuck.epoch);
    stuck.certificate = serde_json::from_value(revived["certificate"].clone())?;
    for late in [gateway.barrier(&stuck), gateway.write(&stuck, "mail")] {
        let answer = late.answer().await?;
        assert_eq!(answer.reason(), Some("EPOCH_SUPERSEDED"));
        assert!(answer.text.contains("acquire"), "{}", answer.text);
    }
    assert_eq!(site.upstream.count("job-1"), 1);
    gateway
        .write(&site.successor(&stuck).await?, "mail")
        .answer()
        .await?
        .is(200);
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_wrong_command_for_a_sqlite_file_names_its_cause() -> Result<()> {
    let mut site = Site::sqlite().await?;
    std::fs::remove_file(&site.ledger)?;
    guard(&site, "install").await?.exits(2, &["SQLite file"])?;
    site.put("ledger.db", "")?;
    guard(&site, "install")
        .await?
        .exits(2, &["not a SQLite database"])?;
    rusqlite::Connection::open(&site.ledger)?.execute_batch("CREATE TABLE own (a)")?;
    guard(&site, "status")
        .await?
        .exits(2, &["no tables of a guard"])?;
    guard(&site, "install").await?.exits(0, &[])?;
    for (line, cause) in [
        ("install --writer app", "only --pin and --set"),
        ("install --set signatures=2", "no setting"),
        ("install --set intent_age=soon", "not a duration"),
        ("forget jobs/ --after 1d", "intent_age"),
        ("forget jobs/ --off", "no rule"),
        ("overrides", "only with PostgreSQL"),
    ] {
        guard(&site, line).await?.exits(2, &[cause])?;
    }
    site.unharmed()
}
