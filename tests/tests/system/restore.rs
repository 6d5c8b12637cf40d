//! Backups and restores: epochs keep rising, and resources refuse earlier incarnations.

mod access;
mod current;
mod files;
mod schedule;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_client::Loss;
use epoch_core::{Epoch, Reason, Scope};
use epoch_guard::sqlite::{SqliteGuard, WriteError};
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{epochd, run};
use epoch_tests::grants::JsonGrant;
use epoch_tests::load::Load;
use epoch_tests::report::{Byline, Reports, pinned_guard};
use epoch_tests::{eventually, scale, wait};

const SCOPE: &str = "restored/report";

async fn save(cluster: &Cluster) -> Result<PathBuf> {
    let file = cluster.path().join("backup");
    cluster
        .epochctl_ok(&["backup", "save", &file.to_string_lossy()])
        .await?;
    Ok(file)
}

/// Acquires and releases [`SCOPE`].
async fn new_grant(cluster: &Cluster) -> Result<JsonGrant> {
    let client = cluster.leader_client().await?;
    let grant = JsonGrant::acquire(&client, SCOPE).await?;
    grant.release(&client).await?;
    Ok(grant)
}

/// Returns a guard that knows this incarnation's keys, and will never learn of a later one.
async fn guard(cluster: &Cluster) -> Result<SqliteGuard> {
    Ok(pinned_guard(cluster.library_client()?, cluster.pin()?)
        .await?
        .1)
}

/// Writes a report. Returns the reason if the guard refuses it.
fn write(reports: &mut Reports, guard: &SqliteGuard, grant: &JsonGrant) -> Result<Option<Reason>> {
    let byline = Byline("writer", grant.epoch);
    match reports.write(guard, &SCOPE.parse()?, &grant.certificate, byline) {
        Ok(_admitted) => Ok(None),
        Err(WriteError::Guard(error)) => Ok(Some(error.reason())),
        Err(error) => Err(error.into()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn epochs_rise_over_two_restores_of_one_backup_and_earlier_ones_are_refused() -> Result<()> {
    const VOID: Option<Reason> = Some(Reason::IncarnationVoid);
    let scope = Scope::parse(SCOPE)?;
    // The first cluster keeps running throughout.
    let mut first = Cluster::start().await?;
    let reports = &mut Reports::create(&first.path().join("reports.db"))?;
    let mut history = Load::burst(&first, 50).await?;
    let (backup, saved_ms) = (save(&first).await?, unix_ms());
    // This load also uses scopes that the backup does not know.
    history.append(Load::burst(&first, 200).await?);
    let (first_guard, of_first) = (guard(&first).await?, new_grant(&first).await?);
    assert_eq!(write(reports, &first_guard, &of_first)?, None);

    let mut second = first.restored(&backup, 0)?.started().await?;
    let (second_guard, of_second) = (guard(&second).await?, new_grant(&second).await?);
    ensure!(Epoch::new(of_second.epoch).ok() > history.highest_epoch());
    ensure!(
        reports
            .barrier(&second_guard, &scope, &of_second.certificate)?
            .raised
    );
    let late = new_grant(&first).await?;
    for guard in [&first_guard, &second_guard] {
        assert_eq!(write(reports, guard, &of_first)?, VOID);
        assert_eq!(write(reports, guard, &late)?, VOID);
    }
    history.append(Load::burst(&second, 200).await?);
    assert_eq!(write(reports, &second_guard, &of_second)?, None);
    second.unharmed()?;
    second.kill_all()?;

    // Restore the same backup again, on nodes whose clocks are two seconds behind. Wait first, so
    // that those clocks are not behind the backup's time.
    eventually!(unix_ms() > saved_ms + 2_000);
    let mut third = second.restored(&backup, -2_000)?.started().await?;
    let (third_guard, of_third) = (guard(&third).await?, new_grant(&third).await?);
    ensure!(
        reports
            .barrier(&third_guard, &scope, &of_third.certificate)?
            .raised
    );
    let late = new_grant(&first).await?;
    // The first guard does not know the second incarnation's keys.
    let unknown = Some(Reason::CertificateInvalid);
    for (guard, refusal) in [
        (&first_guard, unknown),
        (&second_guard, VOID),
        (&third_guard, VOID),
    ] {
        assert_eq!(write(reports, guard, &late)?, VOID);
        assert_eq!(write(reports, guard, &of_second)?, refusal);
    }
    assert_eq!(write(reports, &third_guard, &of_third)?, None);
    history.append(Load::burst(&third, 200).await?);
    history.check()?;
    third.unharmed()?;
    first.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_nodes_folder_restores_and_holders_learn_of_it_at_once() -> Result<()> {
    let mut first = Cluster::start().await?;
    let before = new_grant(&first).await?;
    first.agreed().await?;
    let [_, dead, _] = first.roles().await?;
    first.kill(dead)?;
    let file = first.path().join("offline");
    let ran = run(epochd(["backup", "--data-dir"])?.args([&first.folder(dead), &file])).await?;
    ensure!(ran.code == Some(0), "{ran:?}");
    let mut second = first.restored(&file, 0)?;

    let client = scale::client(&format!("{},{}", first.endpoints(), second.endpoints()))?;
    let day = Duration::from_secs(24 * 3_600);
    let session = client.open_session(&"holder".parse()?, day).await?;
    first.unharmed()?;
    first.kill_all()?;
    second.start_all().await?;
    wait::bounded("the holder is notified", session.lost()).await?;
    assert_eq!(session.loss(), Some(Loss::Expired));
    ensure!(new_grant(&second).await?.epoch > before.epoch);

    // `epochd-store`'s tests damage every byte of a backup. These two cases only show that both
    // readers check the backup.
    let file = save(&second).await?;
    ensure!(save(&second).await.is_err(), "a backup was overwritten");
    let mut flipped = fs::read(&file)?;
    let truncated = flipped[..flipped.len() / 2].to_vec();
    flipped[truncated.len()] ^= 1;
    for damaged in [flipped, truncated] {
        fs::write(&file, damaged)?;
        let status = second
            .epochctl(&["backup", "status", &file.to_string_lossy()])
            .await?;
        ensure!(status.code == Some(1), "{status:?}");
        let error = second.restored(&file, 0).unwrap_err().to_string();
        ensure!(error.contains("nothing was restored"), "{error}");
    }
    second.unharmed()
}
