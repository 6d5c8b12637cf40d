//! The local files that `epochctl object` leaves.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result};
use epoch_tests::command_line::Subprocess;
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;
use tokio::process::Command;

use super::site::{KEY, ObjectSite};
use crate::writers::{Site as _, Writer, succeeds, wrapped};

#[tokio::test]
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

#[tokio::test]
async fn a_terminated_get_leaves_no_partial_file() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let (a, out) = (
        Writer::next(&shell, "a").await?,
        site.folder.path().join("out"),
    );
    site.writes(&a, "text").await?;
    // As a pipe, the content gives one chunk and then stalls.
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
    let get = Subprocess::spawn(&mut site.command(&a, &format!("get {KEY} out/file"))?)?;
    eventually!(
        fs::read_dir(&out)?
            .next()
            .context("no file")??
            .metadata()?
            .len()
            > 0
    );
    get.signal(Signal::TERM)?;
    assert_ne!(get.output().await?.code, Some(0));
    assert_eq!(fs::read_dir(&out)?.count(), 0);
    shell.cluster.unharmed()
}
