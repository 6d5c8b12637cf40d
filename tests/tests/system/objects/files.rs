//! This file tests the local files that `epochctl object` leaves.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result};
use epoch_tests::command_line::Subprocess;
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;
use tokio::process::Command;

use super::many::tree;
use super::site::{KEY, ObjectSite};
use crate::writers::{Site as _, Writer, succeeds, wrapped};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_writers_umask_does_not_shut_out_the_folders_group() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let (a, root) = (
        Writer::next(&shell, "a").await?,
        site.folder.path().join("store"),
    );
    fs::set_permissions(&root, Permissions::from_mode(0o2770))?;
    for text in ["first", "second"] {
        let mut private = Command::new("sh");
        private.args(["-c", r#"umask 077; exec "$@""#, "sh"]);
        succeeds(&mut wrapped(private, &site.write(&a, text).await?)).await?;
    }
    let others = "-type d ! -perm 2770 -o -type f ! -perm 660".split(' ');
    assert_eq!(
        succeeds(Command::new("find").arg(root).args(others))
            .await?
            .stdout,
        ""
    );
    shell.cluster.unharmed()
}

/// Sends `signal` to a `get` that has saved a part of [`KEY`] below `out`.
async fn interrupt(site: &ObjectSite, get: &mut Command, signal: Signal) -> Result<()> {
    let out = site.folder.path().join("out");
    // Replace the content by a pipe, which gives one chunk and then stalls.
    let content = fs::read_dir(site.path("data")?)?
        .next()
        .context("no content")??
        .path();
    fs::remove_file(&content)?;
    mkfifoat(CWD, &content, Mode::RWXU)?;
    let pipe = File::options().read(true).write(true).open(content)?;
    let mut chunk = Command::new("head");
    let _feeding = Subprocess::spawn(chunk.args(["-c1M", "/dev/zero"]).stdout(pipe.try_clone()?))?;
    fs::create_dir(&out)?;
    let get = Subprocess::spawn(get)?;
    eventually!(tree(&out)?.iter().any(|(_, content)| !content.is_empty()));
    get.signal(signal)?;
    assert_ne!(get.output().await?.code, Some(0));
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_terminated_get_leaves_no_partial_file() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Writer::next(&shell, "a").await?;
    site.writes(&a, "text").await?;
    let mut get = site.command(&a, &format!("get {KEY} out/file"))?;
    interrupt(&site, &mut get, Signal::TERM).await?;
    assert_eq!(fs::read_dir(site.folder.path().join("out"))?.count(), 0);
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_drafts_of_a_killed_get_are_not_stored() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let a = Writer::next(&shell, "a").await?;
    for args in [&["", "out", "-r"][..], &[KEY, "out"]] {
        let site = ObjectSite::folder()?;
        site.writes(&a, "text").await?;
        interrupt(&site, site.command(&a, "get")?.args(args), Signal::KILL).await?;
        // Add the drafts that format 4's `get --recursive` and the Python package leave, and a
        // user's file with a similar name.
        for name in [
            ".epochd-0123456789abcdef0123456789abcdef/part",
            "below/.epochd-0123456789abcdef",
            ".epochd-settings",
        ] {
            let path = site.folder.path().join("out").join(name);
            fs::create_dir_all(path.with_file_name(""))?;
            fs::write(path, "")?;
        }
        let put = succeeds(&mut site.command(&a, "put site out -r")?).await?;
        assert_eq!(put.json()?["objects"], 1);
        succeeds(&mut site.command(&a, "get site/.epochd-settings")?).await?;
    }
    shell.cluster.unharmed()
}
