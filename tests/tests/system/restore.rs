//! Backups: epochs go on rising over restores of old ones, and what an earlier life left behind is
//! refused by resources.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Endpoint, Loss, OpenOptions, Options, TrustFollower, TrustSettings};
use epoch_core::{Epoch, Reason, Scope};
use epoch_guard::sqlite::{SqliteGuard, SqliteSettings, WriteError};
use epoch_lab::History;
use epoch_tests::clock;
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::load::{Load, Running};
use epoch_tests::report::Reports;
use epoch_tests::wait;

const SCOPE: &str = "restored/report";

async fn save(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let file = cluster.path().join(name);
    let arguments = ["backup", "save", file.to_str().context("a path")?];
    let saved = run_epochctl(&cluster.endpoints(), &arguments).await?;
    ensure!(saved.code == Some(0), "{saved:?}");
    Ok(file)
}

/// Acquires and releases for a while, in scopes of its own from `scopes` on, and is judged later.
async fn issue(cluster: &Cluster, scopes: u32, history: &mut History) -> Result<()> {
    let load = Load {
        clients: 4,
        scopes,
        seed: 7,
    };
    let running = Running::start(cluster, load).await?;
    let before = applied(cluster).await?;
    wait::until("there are grants", async || {
        ensure!(applied(cluster).await? > before + 100, "not yet");
        Ok(())
    })
    .await?;
    history.append(running.stop().await?);
    Ok(())
}

async fn applied(cluster: &Cluster) -> Result<u64> {
    let client = cluster.client(cluster.leader().await?)?;
    number(&client.cluster().await?, "applied")
}

/// A certificate of the scope that the resource is about: a new grant each time.
async fn granted(cluster: &Cluster) -> Result<(String, u64)> {
    let client = cluster.client(cluster.leader().await?)?;
    let session = client.open("writer", "10m").await?;
    let grant = client.acquire(SCOPE, &session, 1).await?.ok()?;
    let epoch = number(&grant, "epoch")?;
    client.release(SCOPE, &session, epoch).await?.ok()?;
    Ok((text(&grant, "certificate")?.to_owned(), epoch))
}

/// A guard that knows the keys of one life: of a process that heard of no later one.
async fn guard(cluster: &Cluster) -> Result<(TrustFollower, SqliteGuard)> {
    let client = cluster.library_client()?;
    let trust = TrustFollower::start(client, cluster.pin()?, TrustSettings::default()).await?;
    let guard = SqliteGuard::new(Arc::clone(trust.verifier()), SqliteSettings::default());
    Ok((trust, guard))
}

/// Writes a report; why it was refused, if it was.
fn write(
    file: &Path,
    guard: &SqliteGuard,
    certificate: &str,
    epoch: u64,
) -> Result<Option<Reason>> {
    let mut reports = Reports::open(file)?;
    let report = reports.compute("writer", epoch)?;
    match reports.write(guard, &Scope::parse(SCOPE)?, certificate, &report) {
        Ok(_admitted) => Ok(None),
        Err(WriteError::Guard(error)) => Ok(Some(error.reason())),
        Err(error) => Err(error.into()),
    }
}

fn barrier(file: &Path, guard: &SqliteGuard, certificate: &str) -> Result<()> {
    let verified = guard.verifier().verify(certificate, clock::unix_ms())?;
    let receipt = Reports::open(file)?.advance(guard, &Scope::parse(SCOPE)?, &verified)?;
    ensure!(receipt.raised, "{receipt:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn epochs_rise_over_twin_restores_and_earlier_lives_are_refused() -> Result<()> {
    let mut history = History::default();
    let mut first = Cluster::start().await?;
    let file = first.path().join("reports.db");
    Reports::create(&file)?;
    issue(&first, 50, &mut history).await?;
    let backup = save(&first, "backup").await?;
    let saved_ms = clock::unix_ms();
    // More of the same, and scopes that the backup has never heard of.
    issue(&first, 200, &mut history).await?;
    let (_first_trust, first_guard) = guard(&first).await?;
    let (old, old_epoch) = granted(&first).await?;
    ensure!(write(&file, &first_guard, &old, old_epoch)?.is_none());
    let last_of_first = history.highest_epoch();

    // The first life goes on running meanwhile.
    let mut second = first.restored(&backup, 0)?;
    start(&mut second).await?;
    let (_second_trust, second_guard) = guard(&second).await?;
    let (new, new_epoch) = granted(&second).await?;
    ensure!(
        Epoch::new(new_epoch).ok() > last_of_first,
        "epochs by themselves rise, too"
    );
    barrier(&file, &second_guard, &new)?;
    let (late, late_epoch) = granted(&first).await?;
    for (certificate, epoch) in [(&old, old_epoch), (&late, late_epoch)] {
        for guard in [&first_guard, &second_guard] {
            let refused = write(&file, guard, certificate, epoch)?;
            ensure!(refused == Some(Reason::IncarnationVoid), "{refused:?}");
        }
    }
    issue(&second, 200, &mut history).await?;
    ensure!(write(&file, &second_guard, &new, new_epoch)?.is_none());
    for id in second.ids() {
        second.terminate(id).await?;
    }

    // The same backup at once, on a machine whose clock is two seconds behind, but not behind the backup.
    wait::until("the backup is two seconds old", async || {
        ensure!(clock::unix_ms() > saved_ms + 2_000, "not yet");
        Ok(())
    })
    .await?;
    let mut third = second.restored(&backup, -2_000)?;
    start(&mut third).await?;
    let (_third_trust, third_guard) = guard(&third).await?;
    let (newest, newest_epoch) = granted(&third).await?;
    barrier(&file, &third_guard, &newest)?;
    let (late, late_epoch) = granted(&first).await?;
    for (certificate, epoch) in [(&old, old_epoch), (&late, late_epoch), (&new, new_epoch)] {
        for guard in [&first_guard, &second_guard, &third_guard] {
            let refused = write(&file, guard, certificate, epoch)?;
            // A guard that has heard of neither life does not know the keys of the second.
            let expected = match (certificate == &new, std::ptr::eq(guard, &first_guard)) {
                (true, true) => Reason::CertificateInvalid,
                _ => Reason::IncarnationVoid,
            };
            ensure!(refused == Some(expected), "{refused:?} for {epoch}");
        }
    }
    ensure!(write(&file, &third_guard, &newest, newest_epoch)?.is_none());
    issue(&third, 200, &mut history).await?;
    history.check()?;
    println!("over three lives: {}", history.summary());
    second.unharmed()?;
    third.unharmed()?;
    first.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_of_the_life_before_knows_of_a_restore_long_before_its_next_keepalive()
-> Result<()> {
    let mut first = Cluster::start().await?;
    let backup = save(&first, "backup").await?;
    let mut second = first.restored(&backup, 0)?;
    let nodes = [first.clients(), second.clients()].concat();
    let endpoints = nodes.iter().map(|node| node.url().parse::<Endpoint>());
    let endpoints: Vec<_> = endpoints.collect::<Result<_, _>>()?;
    let client = Client::connect(endpoints, Options::default())?;
    let options = OpenOptions::new(Duration::from_secs(24 * 3_600));
    let session = client
        .open_session_with(&"holder".parse()?, options)
        .await?;
    for id in first.ids() {
        first.terminate(id).await?;
    }
    start(&mut second).await?;
    let lost = tokio::time::timeout(wait::BOUND, session.lost()).await;
    lost.context("the holder was not told")?;
    ensure!(
        session.loss() == Some(Loss::Expired),
        "{:?}",
        session.loss()
    );
    second.unharmed()?;
    first.unharmed()
}

async fn start(cluster: &mut Cluster) -> Result<()> {
    for id in cluster.ids() {
        cluster.start_node(id)?;
    }
    cluster.all_ready().await?;
    cluster.leader().await.map(drop)
}

/// What a file with a changed byte, or cut off, is taken for by both who read it.
async fn refused(cluster: &Cluster, file: &Path) -> Result<()> {
    let path = file.to_str().context("a path")?;
    let status = run_epochctl(&cluster.endpoints(), &["backup", "status", path]).await?;
    ensure!(status.code == Some(1), "{status:?}");
    let restored = cluster.restored(file, 0);
    let why = restored.err().context("it was restored")?.to_string();
    ensure!(why.contains("nothing was restored"), "{why}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_not_as_it_was_written_is_refused() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = cluster.client(cluster.leader().await?)?;
    let session = client.open("writer", "10m").await?;
    client.acquire(SCOPE, &session, 1).await?.ok()?;
    let backup = std::fs::read(save(&cluster, "backup").await?)?;
    let file = cluster.path().join("damaged");
    // Every byte is tried where the file is read back (`epoch-store`); here, some all the way.
    for at in [0, 9, backup.len() / 2, backup.len() - 1] {
        let mut damaged = backup.clone();
        damaged[at] ^= 1;
        std::fs::write(&file, damaged)?;
        refused(&cluster, &file).await?;
        std::fs::write(&file, &backup[..at])?;
        refused(&cluster, &file).await?;
    }
    let twice = save(&cluster, "backup").await;
    ensure!(twice.is_err(), "a backup is never overwritten");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folder_of_a_dead_node_makes_a_backup() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (_, before) = granted(&cluster).await?;
    cluster.agreed().await?;
    for id in cluster.ids() {
        cluster.kill(id)?;
    }
    let file = cluster.path().join("backup");
    let output = std::process::Command::new(epoch_tests::binaries::binary("epochd")?)
        .args(["backup", "--data-dir"])
        .arg(cluster.folder(2))
        .arg(&file)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    let mut restored = cluster.restored(&file, 0)?;
    start(&mut restored).await?;
    let (_, after) = granted(&restored).await?;
    ensure!(after > before);
    restored.unharmed()?;
    cluster.unharmed()
}
