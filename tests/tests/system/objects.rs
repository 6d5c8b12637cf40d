//! This file tests `epochctl object`, with real stores and a real cluster.

mod certificate;
mod files;
mod folders;
mod intents;
mod many;
mod probe;
mod prune;
mod readers;
mod recursive;
mod repair;
mod s3;
mod sample;
mod site;
mod stand_in;
mod sweep;

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::{Subprocess, captured, run};
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use tokio::process::Command;

use self::site::ObjectPoint::{BeforeRename, Decided};
use self::site::{KEY, ObjectSite};
use crate::writers::{Site as _, Writer, checks, is_superseded, story, succeeds, wrapped};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_late_write_to_a_folder_is_refused_even_if_it_has_the_lock() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    for first in [0, 2] {
        story::play(&shell, &site, &[BeforeRename, Decided], &[], first).await?;
    }
    story::play_with_expiry(&shell, &site).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_write_whose_answer_was_lost_is_not_made_twice() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    checks::an_intent_takes_effect_once(&shell, &ObjectSite::folder()?).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_read_under_run_raises_the_barrier_of_its_own_scope() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for (read, code) in [(&*format!("get {KEY}"), 0), ("get missing", 1), ("list", 0)] {
        let site = ObjectSite::folder()?;
        let a = Writer::next(&shell, "a").await?;
        let b = Writer::next(&shell, "b").await?;
        succeeds(&mut site.command(&b, "list --scope other")?).await?;
        succeeds(site.command(&b, "list")?.env("EPOCH_SCOPE", "other")).await?;
        succeeds(site.command(&b, "list")?.env_remove("EPOCH_CERT_FILE")).await?;
        site.writes(&a, "before").await?;

        run(&mut site.command(&b, read)?).await?.exits(code, &[])?;
        is_superseded(&run(&mut site.write(&a, "late").await?).await?)?;
        is_superseded(&run(&mut site.command(&a, read)?).await?)?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn another_cluster_is_refused_until_it_replaces_the_first() -> Result<()> {
    checks::only_a_flag_replaces_the_cluster(&ObjectSite::folder()?).await
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn awkward_scopes_get_distinct_fences_and_keys_stay_text() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    checks::awkward_scopes_get_distinct_fences(&shell, &site).await?;

    let a = Writer::take(&shell, "a", "-s", "10m").await?;
    let object = async |args: &str| succeeds(&mut site.command(&a, args)?).await;
    let keys = ["--help", "-", "../../out", "pointer.json", "k", "K", "k/k"];
    for key in keys {
        fs::write(site.folder.path().join("text"), key)?;
        object(&format!("put --scope -s -- {key} text")).await?;
    }
    for key in keys {
        assert_eq!(
            object(&format!("get --scope -s -- {key}")).await?.stdout,
            key
        );
    }
    let listed = object("list --scope -s -- --h").await?.json()?;
    assert_eq!(listed["objects"][0]["key"], "--help");
    object("delete -- --help").await?;
    run(&mut site.command(&a, "get -- --help")?)
        .await?
        .exits(1, &["NOT_FOUND"])?;
    assert_eq!(fs::read_dir(&site.folder)?.count(), 2, "`store` and `text`");
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_damaged_pointer_or_content_is_named_and_nothing_is_replaced() -> Result<()> {
    let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
    let (a, pointer) = (Writer::next(&shell, "a").await?, site.path("pointer.json")?);
    let fails =
        async |args, parts: &[&str]| run(&mut site.command(&a, args)?).await?.exits(1, parts);
    site.writes(&a, "good").await?;
    let (good, get) = (fs::read_to_string(&pointer)?, format!("get {KEY} good"));
    let lowered = good.replacen(&a.epoch.to_string(), "1", 1);
    let commands = [
        &get,
        "put k good",
        "advance --replace-cluster",
        "list",
        "sweep --grace 0s",
    ];
    for (damaged, cause) in checks::damaged(&good, "checksum")
        .into_iter()
        .chain([(String::new(), "EOF"), (lowered, "checksum")])
    {
        fs::write(&pointer, &damaged)?;
        for args in commands {
            fails(args, &["/pointer.json", cause]).await?;
        }
        ensure!(fs::read_to_string(&pointer)? == damaged);
    }
    fs::remove_file(&pointer)?;
    for args in commands {
        fails(args, &["/pointer.json", "missing"]).await?;
    }
    fs::write(&pointer, good)?;
    assert_eq!(site.read().await?, "good");

    let content = fs::read_dir(site.path("data")?)?
        .next()
        .context("no content")??;
    let name = content.file_name().display().to_string();
    fs::write(content.path(), "gold")?;
    fails(&get, &[&name, "SHA-256"]).await?;
    fs::remove_file(content.path())?;
    fails(&get, &[&name, "missing"]).await?;
    assert_eq!(fs::read(site.folder.path().join("good"))?, b"good");
    shell.cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn a_replaced_holder_that_wins_every_race_cannot_starve_the_barrier() -> Result<()> {
        let (mut shell, site) = (Shell::with_nodes(1).await?, ObjectSite::folder()?);
        let (a, b) = (
            Writer::next(&shell, "a").await?,
            Writer::next(&shell, "b").await?,
        );
        // Make every other `flock` of B fail as if the lock were taken, which is once in each try.
        // strace stops B at that point.
        let mut strace = Command::new("strace");
        strace.args(
            "-D -f -o trace --trace=flock --inject=flock:error=EAGAIN:signal=STOP:when=1+2"
                .split(' '),
        );
        let barrier = Subprocess::spawn(captured(&mut wrapped(strace, &site.advance(&b)?)))?;
        let trace = site.folder.path().join("trace");
        for stop in 1.. {
            ensure!(stop < 20, "A is never refused");
            let has_stopped = |it: &str| it.contains("stopped by");
            eventually!(
                fs::read_to_string(&trace)?
                    .split("--- SIGSTOP")
                    .nth(stop)
                    .is_some_and(has_stopped)
            );
            let overtaking = run(&mut site.write(&a, "busy").await?).await?;
            barrier.signal(Signal::CONT)?;
            if overtaking.code != Some(0) {
                is_superseded(&overtaking)?;
                break;
            }
        }
        assert_eq!(barrier.output().await?.json()?["raised"], true);
        site.writes(&b, "next").await?;
        shell.cluster.unharmed()
    }
}
