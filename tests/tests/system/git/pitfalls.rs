//! This file tests cases in which git does less than an atomic push suggests.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::run;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use rustix::process::Signal;

use super::site::{GitPoint, GitSite, fence_ref};
use crate::writers::{Site as _, Writer, succeeds};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_ref_that_the_server_drops_from_an_atomic_push_is_an_error() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (site, a) = (
        GitSite::start(Transport::Path).await?,
        Writer::next(&shell, "a").await?,
    );
    let bare = site.server.bare();
    bare.git("config transfer.hideRefs refs/x-epoch").await?;
    run(&mut site.write(&a, "unfenced").await?)
        .await?
        .exits(1, &["rejected the fence"])?;
    assert_eq!(site.read().await?, "base");

    bare.git("config transfer.hideRefs refs/hidden").await?;
    // The second call must not count as a replay.
    for _ in 0..2 {
        let push = site.run(&a, "git push origin HEAD:refs/hidden/1 --intent i");
        push.await?.exits(1, &["not all of the pushed refs"])?;
    }
    shell.cluster.unharmed()
}

/// The server must move the branch before the fence. In this order, if it is paused between the two
/// renames, it still has the fence locked.
#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_server_moves_an_existing_branch_before_the_fence() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let a = Writer::next(&shell, "a").await?;
    for site in [
        GitSite::start(Transport::Path).await?,
        GitSite::guarded(&shell, Transport::Path).await?,
    ] {
        site.writes(&a, "first").await?;
        let traced = "--receive-pack=strace -o trace --trace=/^rename git receive-pack";
        succeeds(site.write(&a, "second").await?.arg(traced)).await?;
        let trace = fs::read_to_string(site.a.path().join("trace"))?;
        let position = |name: &str| trace.find(name).context("not renamed");
        ensure!(
            position("refs/heads/main")? < position(&fence_ref()?)?,
            "{trace}"
        );
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_retry_does_not_push_what_was_committed_meanwhile() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (site, a) = (
        GitSite::start(Transport::Path).await?,
        Writer::next(&shell, "a").await?,
    );
    site.a.commit("work").await?;
    // The first round commits on another branch, and the second round on the branch that is being
    // pushed.
    for (code, message) in [(0, "pushing again"), (1, "local refs have changed")] {
        let paused = site
            .pause(site.command(&a, "git push origin HEAD")?, GitPoint::PrePush)
            .await?;
        site.run(&a, "git push origin main:other")
            .await?
            .exits(0, &[])?;
        site.a.git("switch -C private").await?;
        site.a.commit("private").await?;
        paused.end(Signal::CONT).await?.exits(code, &[message])?;
        ensure!(!site.refs().await?.contains("private") && site.read().await? == "work");
    }
    shell.cluster.unharmed()
}
