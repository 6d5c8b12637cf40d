//! This file tests that `object sweep` removes only contents that no reader or writer can still
//! need.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use epoch_tests::cluster::number;
use epoch_tests::command_line::Subprocess;
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use rustix::process::Signal;

use super::site::{KEY, ObjectPoint, ObjectSite};
use crate::writers::{Site as _, Writer, is_superseded, succeeds};

const NO_GRACE: &str = "--grace 0s";

/// Runs a sweep. Returns how many contents it removed, and how many it kept although no pointer
/// names them.
async fn sweep(site: &ObjectSite, flags: &str) -> Result<(u64, u64)> {
    let swept = succeeds(&mut site.reader(&format!("sweep {flags}"))?)
        .await?
        .json()?;
    Ok((number(&swept, "removed")?, number(&swept, "kept")?))
}

/// Checks that a sweep spares the uploads of running writes. The store must be empty at the start.
pub(super) async fn spares_running_writes(shell: &Shell, site: &ObjectSite) -> Result<()> {
    let uploaded = async |writer, text| {
        site.pause(site.write(writer, text).await?, ObjectPoint::Decided)
            .await
    };
    let (a, b) = (
        Writer::next(shell, "a").await?,
        Writer::next(shell, "b").await?,
    );
    succeeds(&mut site.advance(&a)?).await?;
    // Write once at the fence's epoch, and once at an epoch that the store has not seen.
    for (writer, text, replaced) in [(&a, "current", 0), (&b, "higher", 1)] {
        let paused = uploaded(writer, text).await?;
        assert_eq!(sweep(site, NO_GRACE).await?, (0, 1), "{text}");
        paused.end(Signal::CONT).await?.exits(0, &[])?;
        assert_eq!(sweep(site, "").await?, (0, replaced), "{text}");
        assert_eq!(sweep(site, NO_GRACE).await?, (replaced, 0), "{text}");
        assert_eq!(site.read().await?, text);
    }
    let paused = uploaded(&b, "late").await?;
    succeeds(&mut site.advance(&Writer::next(shell, "c").await?)?).await?;
    assert_eq!(sweep(site, "").await?, (0, 1));
    assert_eq!(sweep(site, NO_GRACE).await?, (1, 0));
    is_superseded(&paused.end(Signal::CONT).await?)?;
    assert_eq!(site.read().await?, "higher");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_write_that_can_still_land_keeps_its_content() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    spares_running_writes(&shell, &ObjectSite::folder()?).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn killed_uploads_and_old_contents_go_and_foreign_files_stay() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Writer::next(&shell, "a").await?;
    let count = |kind| anyhow::Ok(fs::read_dir(site.path(kind)?)?.count());
    let age = |kind| {
        let yesterday = SystemTime::now() - Duration::from_secs(86_400);
        for file in fs::read_dir(site.path(kind)?)? {
            File::open(file?.path())?.set_modified(yesterday)?;
        }
        anyhow::Ok(())
    };
    let upload = || {
        let (stdin, mut input) = std::io::pipe()?;
        input.write_all(b"half")?;
        let mut put = site.command(&a, &format!("put {KEY} -"))?;
        anyhow::Ok((Subprocess::spawn(put.stdin(stdin))?, input))
    };

    let ((running, mut input), (killed, _open)) = (upload()?, upload()?);
    eventually!(count("data")? == 2);
    assert_eq!(
        sweep(&site, NO_GRACE).await?,
        (0, 2),
        "before the first fence"
    );
    site.writes(&a, "first").await?;
    killed.signal(Signal::KILL)?;
    killed.output().await?;
    let foreign = [
        "../notes",
        "../lost+found/data/x",
        "notes",
        "data/x",
        "replaced/x",
        "probe/x",
    ];
    for name in foreign {
        fs::create_dir_all(site.path(name)?.with_file_name(""))?;
        fs::write(site.path(name)?, "foreign")?;
    }
    age("data").and(age("probe"))?;
    assert_eq!(sweep(&site, NO_GRACE).await?, (0, 2), "age proves nothing");
    input.write_all(b" and half")?;
    drop(input);
    running.output().await?.exits(0, &[])?;

    let b = Writer::next(&shell, "b").await?;
    succeeds(&mut site.advance(&b)?).await?;
    assert_eq!(sweep(&site, "--scope other").await?, (0, 0));
    // The sweep removes the killed upload. It keeps the content `first`, whose grace period began
    // only when it was replaced.
    assert_eq!(sweep(&site, "").await?, (1, 1));
    age("replaced")?;
    assert_eq!(sweep(&site, "--grace 48h").await?, (0, 1));
    assert_eq!(sweep(&site, "").await?, (1, 0));
    assert_eq!(site.read().await?, "half and half");

    succeeds(&mut site.command(&b, &format!("delete {KEY}"))?).await?;
    assert_eq!(sweep(&site, NO_GRACE).await?, (1, 0));
    is_superseded(&upload()?.0.output().await?)?;
    assert_eq!((count("data")?, count("replaced")?), (1, 1));
    for name in foreign {
        ensure!(site.path(name)?.exists(), "{name} is gone");
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_sweep_under_run_covers_all_scopes() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Writer::next(&shell, "a").await?;
    site.writes(&a, "replaced").await?;
    site.writes(&a, "current").await?;
    let sweeper = Writer::take(&shell, "sweeper", "cron/sweep", "10m").await?;
    let swept = succeeds(&mut site.command(&sweeper, "sweep --grace 0s")?).await?;
    assert_eq!(swept.json()?["removed"], 1);
    shell.cluster.unharmed()
}
