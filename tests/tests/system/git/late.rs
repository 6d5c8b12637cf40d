//! The late writer on git.

use std::{fs, path};

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::command_line::run;
use epoch_tests::git_server::{Transport, write_script};
use epoch_tests::shell::Shell;
use rustix::process::Signal;

use super::site::GitPoint::{Decided, PrePush, PreReceive, Prepared, ProcReceive};
use super::site::GitSite;
use crate::writers::{Site as _, Writer, story, succeeds};

/// The variants of the test: a transport, and the late push's flags. A short run has only the first
/// two.
fn variants() -> Result<impl Iterator<Item = (Transport, &'static [&'static str])>> {
    let all: [(_, &[_]); 4] = [
        (Transport::Path, &[]),
        (Transport::Http, &["--force"]),
        (Transport::Path, &["--force"]),
        (Transport::Http, &[]),
    ];
    Ok(all.into_iter().take(if story::is_long()? { 4 } else { 2 }))
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_late_push_is_refused_without_the_hook() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for (first, (transport, flags)) in variants()?.enumerate() {
        let site = GitSite::start(transport).await?;
        story::play(&shell, &site, &[Decided, PrePush, PreReceive], flags, first).await?;
    }
    story::play_with_expiry(&shell, &GitSite::start(Transport::Http).await?).await?;
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_late_push_is_refused_even_after_the_hook_has_accepted_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for (first, (transport, flags)) in variants()?.enumerate() {
        let site = GitSite::guarded(&shell, transport).await?;
        story::play(
            &shell,
            &site,
            &[ProcReceive, PreReceive, Decided],
            flags,
            first,
        )
        .await?;
    }
    shell.cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn a_barrier_fails_while_a_paused_push_has_the_refs_locked() -> Result<()> {
        let mut shell = Shell::with_nodes(1).await?;
        let site = GitSite::start(Transport::Path).await?;
        let (a, b) = (
            Writer::next(&shell, "a").await?,
            Writer::next(&shell, "b").await?,
        );
        succeeds(&mut site.advance(&a)?).await?;
        let paused = site
            .pause(site.write(&a, "locked").await?, Prepared)
            .await?;
        run(&mut site.advance(&b)?)
            .await?
            .exits(6, &["locked on the server"])?;
        paused.end(Signal::CONT).await?.exits(0, &[])?;
        succeeds(&mut site.advance(&b)?).await?;
        assert_eq!(site.read().await?, "locked");
        shell.cluster.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell): run scripts/test long"]
    async fn a_replaced_holder_that_wins_every_race_cannot_starve_the_barrier() -> Result<()> {
        let mut shell = Shell::with_nodes(1).await?;
        let site = GitSite::guarded(&shell, Transport::Path).await?;
        let (a, b) = (
            Writer::next(&shell, "a").await?,
            Writer::next(&shell, "b").await?,
        );
        // B's `git` is a script that lets A push first, each time.
        let overtake = r#"PATH=${PATH#*:}
        if [[ " $* " == *" push "* ]]; then
            env -C ../a -u GIT_CONFIG_COUNT "$EPOCHCTL" git push --certificate "$A" &> ../last
        fi
        exec git "$@""#;
        let (folder, mut barrier) = (site.server.folder(), site.advance(&b)?);
        write_script(&folder.join("git"), overtake)?;
        barrier
            .env("PATH", site.search_path()?)
            .env("A", &a.certificate);
        barrier.env("EPOCHCTL", path::absolute(binary("epochctl")?)?);
        run(&mut barrier).await?.exits(0, &["keeps pushing"])?;
        let last = fs::read_to_string(folder.join("last"))?;
        ensure!(last.contains("EPOCH_SUPERSEDED"), "{last}");
        site.writes(&b, "next").await?;
        shell.cluster.unharmed()
    }
}
