//! Acknowledged data is lost: disks are rolled back, and an old backup is restored.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, v1};
use epoch_core::{Cursor, Reason};
use epoch_lab::{Event, NodeState, RestoredBackup};

use super::maintenance::replace;
use crate::caller::{HeldGrant, RecordedSession, refusal};
use crate::eventually;
use crate::launcher::{folder, wait};
use crate::listings;
use crate::load::TTL;
use crate::log_watch::cursor_now;
use crate::own::OwnCluster;
use crate::resource::Resource;
use crate::run::Run;

/// How long the drill waits to confirm that no election happens. This is longer than any election
/// takes. The wait has a fixed length, because there is no event to wait for.
const NO_ELECTION_FOR: Duration = Duration::from_secs(2);

/// Makes a copy of a stopped node's folder, and replaces any earlier copy.
fn copy_aside(own: &OwnCluster, id: u64) -> Result<()> {
    let copy = own.folder(id).with_extension("old");
    fs::create_dir_all(&copy)?;
    folder::roll_back(&own.folder(id), &copy)
}

fn roll_back(own: &OwnCluster, id: u64) -> Result<()> {
    folder::roll_back(&own.folder(id).with_extension("old"), &own.folder(id))
}

/// Runs slow file operations without stalling the clients.
fn blocking(work: impl FnOnce() -> Result<()>) -> Result<()> {
    tokio::task::block_in_place(work)
}

pub(super) async fn node(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [_, lost, _] = own.roles(&mut run.random).await?;
    run.log
        .fault(format!("follower {lost} is killed, and its disk is copied"));
    own.kill(lost)?;
    blocking(|| copy_aside(own, lost))?;
    own.recover(format!("node {lost} is back")).await?;
    run.calm().await?;

    run.log.fault(format!(
        "node {lost} is killed, and its disk is rolled back"
    ));
    own.kill(lost)?;
    blocking(|| roll_back(own, lost))?;
    let (_, leader) = own.leadership_among(&own.running()).await?;
    // The rolled-back node has forgotten entries that it acknowledged to the leader. Kill the
    // leader, to check that the third node also knows about those acknowledgements.
    run.log
        .fault(format!("leader {leader} is killed, and node {lost} starts"));
    own.kill(leader)?;
    own.start_node(lost)?;
    let is_shut_out = async {
        eventually!(own.log_line(lost, "neither votes nor leads")?.is_object());
        tokio::time::sleep(NO_ELECTION_FOR).await;
        for id in own.running() {
            let state = own.state(id).await;
            ensure!(!matches!(state, NodeState::Leader(_)), "node {id} {state}");
        }
        Ok(())
    };
    run.log.expect(
        format!("node {lost} does not vote, so nobody leads"),
        is_shut_out.await,
    )?;
    own.start_node(leader)?;
    run.expect_grants("grants resume once the old leader is back")
        .await?;

    let is_named = async {
        let is_lost = |it: &v1::Member| it.id == lost && it.state == "lost";
        eventually!(run.client().members().await?.members.iter().any(is_lost));
        let (_, node) = own.leadership_among(&own.all_but(lost)).await?;
        let node = own
            .all_but(lost)
            .into_iter()
            .find(|id| *id != node)
            .context("no follower")?;
        let removed = run
            .client()
            .remove_member(v1::RemoveMemberRequest { node })
            .await;
        let refused = removed.err().and_then(|error| refusal(&error.into()));
        ensure!(
            refused == Some(Reason::NotReady),
            "removing node {node} was not refused"
        );
        Ok(())
    };
    run.log.expect(
        format!("node {lost} is listed as lost, and counts for no majority"),
        is_named.await,
    )?;
    replace(run, own, lost).await.map(drop)
}

pub(super) async fn cluster(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    // Hold a scope while the disks are copied, because the cluster remembers a scope's last epoch
    // only while the scope is held.
    let scope = run.new_scope("witness")?;
    let witness = run.caller.open(12 * TTL).await?;
    let copied = witness.acquire(&scope, 1, None).await?;
    run.finish_load().await?;
    // Copy all disks at one moment. Otherwise the nodes would detect each other's rollback.
    run.log
        .fault("all nodes are killed, and their disks are copied");
    own.kill_all()?;
    own.ids()
        .into_iter()
        .try_for_each(|id| copy_aside(own, id))?;
    run.log.record(Event::Copied);
    own.recover("all nodes are back").await?;
    run.start_load().await?;
    witness.release(&copied).await?;
    let forgotten = witness.acquire(&scope, 2, None).await?;
    run.calm().await?;
    run.finish_load().await?;

    run.log
        .fault("all nodes are killed, and their disks are rolled back");
    own.kill_all()?;
    own.ids()
        .into_iter()
        .try_for_each(|id| roll_back(own, id))?;
    run.log.record(Event::RolledBack);
    own.was_rolled_back = true;
    own.recover("all nodes are back, and know nothing of it")
        .await?;
    run.start_load().await?;

    let alarm = async {
        let shown = witness.acquire_showing(&forgotten, 3).await;
        ensure!(shown.is_err(), "the scope is not held at its old epoch");
        let (_, leader) = own.leadership_among(&own.ids()).await?;
        own.status(leader)
            .await?
            .rollback
            .context("the status has no alarm")?;
        witness.close().await
    };
    run.log.expect(
        "a client that shows a forgotten grant raises the alarm",
        alarm.await,
    )
}

pub(crate) async fn download_backup(client: &Client, file: &Path) -> Result<()> {
    let mut backup = client.backup().await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await? {
        bytes.extend(chunk.data);
    }
    Ok(fs::write(file, bytes)?)
}

/// Saves a backup, and returns what the recording needs to know if it is restored.
pub(super) async fn save(run: &Run, file: &Path) -> Result<RestoredBackup> {
    let sent_us = run.log.now_us();
    download_backup(run.client(), file).await?;
    let Cursor { index, .. } = cursor_now(run.client(), &run.prefix).await?;
    Ok(RestoredBackup {
        incarnation: run.client().status().await?.incarnation.parse()?,
        index,
        sent_us,
        returned_us: run.log.now_us(),
    })
}

pub(super) async fn old_backup_twice(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("backup");
    let scope = run.new_scope("report")?;
    let mut resource = Resource::sqlite(run)?;
    let restored = save(run, &backup).await?;
    let saved_ms = epoch_os::clock::unix_ms();
    let mut holders: Vec<(RecordedSession, HeldGrant)> = Vec::new();
    // In the second restore, the clocks are set behind those of the first restore. So only the root
    // key, and not the time, can show which restore is the later one.
    for skew_ms in [None, Some(0), Some(-2_000)] {
        if let Some(skew_ms) = skew_ms {
            run.finish_load().await?;
            // Record the nodes' history of grants first, because a restore begins a new history.
            listings::record(run, true).await?;
            // A restore refuses a clock that is behind the backup.
            wait::until("the backup is old", async || {
                ensure!(epoch_os::clock::unix_ms().saturating_add_signed(skew_ms) > saved_ms);
                Ok(())
            })
            .await?;
            run.log.fault(format!(
                "the cluster is lost; the old backup is restored, with clocks off by {skew_ms} ms"
            ));
            own.kill_all()?;
            own.replace_by(own.restored(&backup, skew_ms)?)?;
            run.log.record(Event::Restored(restored));
            own.recover("the restored cluster serves").await?;
            run.move_to(own.endpoints()?).await?;
            resource.trust(run);
            run.start_load().await?;
        }
        let session = run.caller.open(12 * TTL).await?;
        let grant = session.acquire(&scope, 1, None).await?;
        let written = resource.write_expecting(&session, &grant, None).await;
        run.log
            .expect("the resource admits the current holder", written)?;
        for (session, grant) in &holders {
            let written = resource
                .write_expecting(session, grant, Some(Reason::IncarnationVoid))
                .await;
            run.log.expect(
                "the resource refuses a holder from before a restore",
                written,
            )?;
        }
        holders.push((session, grant));
        run.calm().await?;
    }
    Ok(())
}
