//! This file tests `object put --recursive` and `object get --recursive`.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::Result;
use epoch_tests::command_line::run;
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tokio::process::Command;

use super::many::{files, tree};
use super::site::{ObjectPoint, ObjectSite};
use crate::writers::{SCOPE, Site as _, Writer, is_superseded, succeeds, wrapped};

/// Checks that a recursive put stores all files or none. The store must be empty at the start.
pub(super) async fn all_files_or_none(shell: &Shell, site: &ObjectSite) -> Result<()> {
    let put = |writer, source: &TempDir| {
        site.command(writer, &format!("put site {} -r", source.path().display()))
    };
    let saved = async || {
        let copy = TempDir::new()?;
        let get = format!("get site {} -r --scope {SCOPE}", copy.path().display());
        succeeds(&mut site.reader(&get)?).await?;
        tree(copy.path())
    };
    let sweep = async || {
        succeeds(&mut site.reader("sweep --grace 0s")?)
            .await?
            .json()
    };
    let a = Writer::next(shell, "a").await?;
    let b = Writer::next(shell, "b").await?;
    let (first, second, third) = (files(20, "one")?, files(21, "two")?, files(25, "late")?);
    // This file is large enough to be uploaded to S3 in two parts.
    fs::write(first.path().join("large"), vec![7; 9 << 20])?;
    fs::write(second.path().join("large"), "")?;
    succeeds(&mut put(&a, &first)?).await?;

    let uploaded = site.pause(put(&a, &second)?, ObjectPoint::Decided).await?;
    assert_eq!(
        sweep().await?,
        json!({"removed": 0, "removed_bytes": 0, "kept": 22})
    );
    assert!(saved().await? == tree(first.path())?);
    uploaded.end(Signal::CONT).await?.exits(0, &[])?;
    assert_eq!(sweep().await?["removed"], 21);

    let late = site.pause(put(&a, &third)?, ObjectPoint::Decided).await?;
    succeeds(&mut site.advance(&b)?).await?;
    is_superseded(&late.end(Signal::CONT).await?)?;
    assert_eq!(
        sweep().await?,
        json!({"removed": 0, "removed_bytes": 0, "kept": 0})
    );
    assert_eq!(saved().await?, tree(second.path())?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_folder_appears_at_once_and_a_replaced_holders_not_at_all() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    all_files_or_none(&shell, &ObjectSite::folder()?).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn more_files_than_may_be_open_are_stored_and_read() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let a = Writer::next(&shell, "a").await?;
    let source = files(200, "one")?;
    let expected = json!({"revision": 1, "objects": 200, "bytes": 200_000});
    let limited = async |args: &str| {
        let mut limit = Command::new("sh");
        limit.args(["-c", r#"ulimit -n 100; exec "$@""#, "sh"]);
        succeeds(&mut wrapped(limit, &site.command(&a, args)?))
            .await?
            .json()
    };
    let put = format!(
        "put a/b/ {} --recursive --intent once",
        source.path().display()
    );
    for is_replay in [false, true] {
        let mut expected = expected.clone();
        expected["replayed"] = json!(is_replay);
        assert_eq!(limited(&put).await?, expected);
    }
    assert_eq!(limited("get a new/copy --recursive").await?, expected);
    assert_eq!(
        tree(&site.folder.path().join("new/copy/b"))?,
        tree(source.path())?
    );
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn files_and_links_get_their_names_and_mistakes_their_next_step() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let (a, here) = (Writer::next(&shell, "a").await?, site.folder.path());
    for path in ["in/x", "in/.y", "other/x"] {
        fs::create_dir_all(here.join(path).with_file_name(""))?;
        fs::write(here.join(path), path)?;
    }
    symlink("../other", here.join("in/link"))?;
    for (args, code, cause) in [
        ("put p in", 2, "--recursive"),
        ("put p in/x in/.y", 2, "--recursive"),
        ("put p in -r", 2, "symbolic link"),
        ("put p other in/x -r", 2, "one folder, or only files"),
        ("put p in/x other/x -r", 2, "twice"),
        ("put p - -r", 2, "stdin"),
        ("get p - -r", 2, "folder"),
        ("get p copy -r", 1, "NOT_FOUND"),
    ] {
        run(&mut site.command(&a, args)?)
            .await?
            .exits(code, &[cause])?;
    }
    succeeds(&mut site.command(&a, "put p in -r --follow-symlinks")?).await?;
    succeeds(site.command(&a, "put -r")?.args(["", "in/.y", "other/x"])).await?;
    succeeds(site.command(&a, "get -r")?.args(["", "copy"])).await?;
    let expected = [
        (".y", "in/.y"),
        ("p/.y", "in/.y"),
        ("p/link/x", "other/x"),
        ("p/x", "in/x"),
        ("x", "other/x"),
    ];
    let expected = expected.map(|(path, text)| (path.into(), text.into()));
    assert_eq!(tree(&here.join("copy"))?, expected);
    shell.cluster.unharmed()
}
