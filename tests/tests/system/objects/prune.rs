//! Pruning a folder.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use epoch_core::{Certificate, IntentId, Scope};
use epoch_guard::document::{Denied, KeptFor, Prune, stored_name};
use epoch_guard::object::object_store::memory::InMemory;
use epoch_guard::object::{Content, ObjectError, ObjectGuard, Unfenced, Write};
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::certificate::certificate_for;
use super::site::{ObjectPoint, ObjectSite};
use crate::writers::pruning::{self, PRUNE, PrunedSite as _};
use crate::writers::{Site as _, Writer, succeeds};

const DAY: Duration = Duration::from_secs(86_400);

fn open() -> Result<(TempDir, ObjectGuard)> {
    let folder = TempDir::new()?;
    let guard = ObjectGuard::open(&format!("file://{}", folder.path().display()), [])?;
    Ok((folder, guard))
}

/// Builds a prune that runs as if it were `days` days from now. It covers everything under `jobs/`
/// that is a day old.
fn prune_in(days: u32) -> Result<Prune> {
    let sample = certificate_for("jobs/", 1, 0)?;
    Ok(Prune {
        prefix: "jobs/".to_owned(),
        after: Some(DAY),
        is_dry_run: false,
        cluster: sample.claims().cluster(),
        incarnation: sample.incarnation(),
        held: BTreeMap::new(),
        now_s: (UNIX_EPOCH.elapsed()? + DAY * days).as_secs(),
    })
}

fn write(certificate: &Certificate) -> Write<'_> {
    Write {
        scope: certificate.scope(),
        certificate,
        intent: None,
        expected_revision: None,
    }
}

/// Stores an object under an intent, and deletes it.
async fn run_job(guard: &ObjectGuard, scope: &str, epoch: u64) -> Result<()> {
    let (certificate, key) = (certificate_for(scope, epoch, 0)?, "key".parse()?);
    let intent = IntentId::parse("once")?;
    let put = Write {
        intent: Some(&intent),
        ..write(&certificate)
    };
    guard.put(&put, &key, Content::from_bytes("text")).await?;
    guard.delete(&write(&certificate), &[key]).await?;
    Ok(())
}

async fn is_below_floor(guard: &ObjectGuard, scope: &str, epoch: u64) -> Result<bool> {
    let Err(error) = run_job(guard, scope, epoch).await else {
        return Ok(false);
    };
    match error.downcast()? {
        ObjectError::Denied(Denied::BelowFloor { .. }) => Ok(true),
        other => Err(other.into()),
    }
}

/// The size of a file or tree. Each folder counts as one byte.
fn size(path: &Path) -> Result<u64> {
    match path.is_dir() {
        true => fs::read_dir(path)?.try_fold(1, |sum, entry| Ok(sum + size(&entry?.path())?)),
        false => Ok(path.metadata()?.len()),
    }
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn one_time_jobs_leave_nothing_but_a_floor_through_ten_periods() -> Result<()> {
    let (folder, guard) = open()?;
    let mut sizes = Vec::new();
    for period in 10..20 {
        for epoch in period * 3..period * 3 + 3 {
            run_job(&guard, &format!("jobs/{epoch}"), epoch).await?;
        }
        assert_eq!(guard.prune(&prune_in(8)?).await?.forgotten.len(), 3);
        assert!(is_below_floor(&guard, "jobs/30", 30).await?);
        sizes.push(size(folder.path())?);
    }
    assert_eq!(sizes, [sizes[0]; 10]);
    assert_eq!(fs::read_dir(&folder)?.count(), 1);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_prune_keeps_all_that_is_still_needed() -> Result<()> {
    let (folder, guard) = open()?;
    for scope in ["jobs/done", "jobs/full", "jobs/damaged", "jobs-other"] {
        run_job(&guard, scope, 5).await?;
    }
    let (full, key) = (certificate_for("jobs/full", 5, 0)?, "result".parse()?);
    guard
        .put(&write(&full), &key, Content::from_bytes("kept"))
        .await?;
    let damaged = folder.path().join(stored_name(&"jobs/damaged".parse()?));
    fs::write(damaged.join("pointer.json"), "{")?;

    let before = size(folder.path())?;
    let other = "018f4d1c-0000-7000-8000-000000000000";
    for (prune, cause) in [
        (prune_in(0)?, KeptFor::RecentUse),
        (prune_in(6)?, KeptFor::LiveIntents),
        (
            Prune {
                cluster: other.parse()?,
                ..prune_in(8)?
            },
            KeptFor::OtherCluster,
        ),
        (
            Prune {
                incarnation: other.parse()?,
                ..prune_in(8)?
            },
            KeptFor::Ahead,
        ),
    ] {
        let report = guard.prune(&prune).await?;
        assert!(
            report.forgotten.is_empty() && report.kept.contains_key(&cause),
            "{report:?}"
        );
    }
    let planned = guard
        .prune(&Prune {
            is_dry_run: true,
            ..prune_in(8)?
        })
        .await?;
    assert_eq!(size(folder.path())?, before);

    assert_eq!(guard.prune(&prune_in(8)?).await?, planned);
    assert_eq!(planned.forgotten, ["jobs/done".parse()?]);
    assert_eq!((planned.trimmed, planned.damaged.len()), (1, 1));
    assert_eq!(
        guard
            .get(Unfenced(full.scope()), &key)
            .await?
            .next()
            .await?,
        Some("kept".into())
    );
    assert!(!is_below_floor(&guard, "jobs/full", 5).await?);
    assert!(!is_below_floor(&guard, "jobs-new", 1).await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_holder_is_spared_a_new_floor_but_none_that_it_was_under() -> Result<()> {
    let (_folder, guard) = open()?;
    run_job(&guard, "jobs/revived", 3).await?;
    guard.prune(&prune_in(8)?).await?;
    run_job(&guard, "jobs/later", 9).await?;
    let mut prune = prune_in(8)?;
    // The cluster reports these two grants as held. The first had already ended, but a rollback of
    // the cluster's disks has brought it back.
    for (scope, epoch) in [("jobs/revived", 2), ("jobs/slow", 4)] {
        prune.held.insert(
            scope.parse()?,
            certificate_for(scope, epoch, 0)?.fence().into(),
        );
    }
    guard.prune(&prune).await?;
    assert!(is_below_floor(&guard, "jobs/revived", 2).await?);
    assert!(!is_below_floor(&guard, "jobs/slow", 4).await?);

    // A floor is never lowered, not even by a prune with a longer prefix or of a lower fence.
    guard
        .prune(&Prune {
            prefix: "jobs/s".to_owned(),
            ..prune_in(8)?
        })
        .await?;
    assert!(is_below_floor(&guard, "jobs/slow", 4).await?);
    assert!(is_below_floor(&guard, "jobs/second", 9).await?);
    assert!(!is_below_floor(&guard, "jobs/second", 10).await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_floor_stays_below_the_holders_that_it_cannot_spare() -> Result<()> {
    let (_folder, guard) = open()?;
    for (scope, epoch) in [("jobs/below", 6), ("jobs/level", 7), ("jobs/above", 9)] {
        run_job(&guard, scope, epoch).await?;
    }
    let height = |epoch| anyhow::Ok(certificate_for("jobs/", epoch, 0)?.fence().into());
    // These holders fill the floor's list. The latest of all comes first by name.
    let (mut prune, early) = (prune_in(8)?, height(5)?);
    for number in 0..10_000 {
        prune.held.insert(format!("jobs/{number}").parse()?, early);
    }
    prune.held.insert("jobs/-latest".parse()?, height(7)?);

    let report = guard.prune(&prune).await?;
    assert_eq!(report.forgotten, ["jobs/below".parse()?]);
    assert_eq!(report.kept, [(KeptFor::AboveHolders, 2)].into());
    assert!(is_below_floor(&guard, "jobs/below", 6).await?);
    for (scope, epoch) in [("jobs/-latest", 7), ("jobs/9999", 5)] {
        assert!(!is_below_floor(&guard, scope, epoch).await?, "{scope}");
    }

    // Once a grant has ended, the list has room for all.
    prune.held.remove(&"jobs/0".parse::<Scope>()?);
    assert_eq!(guard.prune(&prune).await?.forgotten.len(), 2);
    assert!(!is_below_floor(&guard, "jobs/9998", 5).await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_store_without_conditional_deletes_can_prune_only_intents() -> Result<()> {
    let guard = ObjectGuard::new(std::sync::Arc::new(InMemory::new()), "store".into());
    run_job(&guard, "jobs/done", 1).await?;
    let refused = guard.prune(&prune_in(8)?).await;
    assert!(matches!(
        refused,
        Err(ObjectError::UnconditionalDelete { .. })
    ));
    assert_eq!(
        guard
            .prune(&Prune {
                after: None,
                ..prune_in(8)?
            })
            .await?
            .trimmed,
        1
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_first_write_that_sleeps_through_a_prune_is_refused() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for first in pruning::FIRST_REQUESTS {
        pruning::a_paused_first_writer_is_refused(&shell, &ObjectSite::folder()?, first).await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn an_intent_ends_at_the_stores_age() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    pruning::an_intent_ends_at_the_stored_age(&shell, &ObjectSite::folder()?).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_prune_that_is_paused_with_the_lock_loses_no_write() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    a_paused_prune_loses_no_write(&shell, &ObjectSite::folder()?).await?;
    shell.cluster.unharmed()
}

pub(super) async fn a_paused_prune_loses_no_write(shell: &Shell, site: &ObjectSite) -> Result<()> {
    succeeds(&mut site.advance(&Writer::next(shell, "a").await?)?).await?;
    site.becomes_idle(shell).await?;
    let prune = site.operate(shell, &format!("{PRUNE} --yes"))?;
    let paused = site.pause(prune, ObjectPoint::BeforeRemoval).await?;
    site.writes(&Writer::next(shell, "b").await?, "meanwhile")
        .await?;
    assert_eq!(
        paused.end(Signal::CONT).await?.json()?["kept"],
        json!({"moved": 1})
    );
    assert_eq!(site.read().await?, "meanwhile");
    Ok(())
}
