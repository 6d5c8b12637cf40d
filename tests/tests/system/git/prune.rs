//! `git prune` and `git retention`.

use anyhow::Result;
use epoch_tests::command_line::run;
use epoch_tests::git_server::{Transport, write_script};
use epoch_tests::shell::Shell;
use serde_json::json;
use tokio::process::Command;

use super::site::{GitSite, fence_ref};
use crate::writers::pruning::{self, PRUNE, PrunedSite};
use crate::writers::{Site as _, Writer};

impl PrunedSite for GitSite {
    /// Builds an operator's command. The command runs on the server's repository if that repository
    /// has the hook, and otherwise from a clone.
    fn operate(&self, shell: &Shell, args: &str) -> Result<Command> {
        let server = self.server.bare().path();
        let mut command = shell.command(format!("-o json git {args}"))?;
        command.args(server.join("hooks/proc-receive").exists().then_some(server));
        self.a.enter(&mut command);
        Ok(command)
    }
}

async fn both_sites(shell: &Shell) -> Result<[GitSite; 2]> {
    Ok([
        GitSite::start(Transport::Http).await?,
        GitSite::guarded(shell, Transport::Path).await?,
    ])
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_first_push_that_sleeps_through_a_prune_is_refused() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for first in pruning::FIRST_REQUESTS {
        for site in both_sites(&shell).await? {
            pruning::a_paused_first_writer_is_refused(&shell, &site, first).await?;
        }
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn an_intent_ends_at_the_repositorys_age() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for site in both_sites(&shell).await? {
        pruning::an_intent_ends_at_the_stored_age(&shell, &site).await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_fence_that_moves_during_the_prune_stays() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for site in both_sites(&shell).await? {
        let (bare, fence) = (site.server.bare(), fence_ref()?);
        let a = Writer::next(&shell, "a").await?;
        site.writes(&a, "first").await?;
        let first = bare.git(format!("rev-parse {fence}")).await?;
        site.writes(&a, "second").await?;
        let second = bare.git(format!("rev-parse {fence}")).await?;
        bare.git(format!("update-ref {fence} {first}")).await?;
        site.becomes_idle(&shell).await?;
        // Make the second push arrive after the prune has chosen its scopes, while the prune is
        // writing its floor.
        let arrives = format!("git -C {:?} update-ref {fence} {second}", bare.path());
        let script =
            format!(r#"PATH=${{PATH#*:}}; [[ $1 != mkt@(ag|ree) ]] || {arrives}; exec git "$@""#);
        write_script(&site.server.folder().join("git"), &script)?;
        let mut prune = site.operate(&shell, &format!("{PRUNE} --yes"))?;
        let report = run(prune.env("PATH", site.search_path()?)).await?.json()?;
        assert_eq!(report["forgotten"], json!([]));
        assert_eq!(report["kept"], json!({"moved": 1}));
        assert_eq!(site.writes(&a, "third").await?, 3);
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_hook_lets_no_holder_remove_a_fence_or_the_floors() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::guarded(&shell, Transport::Http).await?;
    let a = Writer::next(&shell, "a").await?;
    site.writes(&a, "first").await?;
    site.report(&shell, "retention --intent-age 1d").await?;
    let before = site.refs().await?;
    for args in [
        &format!("git {PRUNE} --yes"),
        "git retention --intent-age 1s",
    ] {
        let output = site.run(&a, args).await?;
        assert!(
            output.stderr.contains("PERMISSION_DENIED"),
            "{}",
            output.stderr
        );
    }
    let floors = "refs/x-epoch/guard-retention";
    for refspec in [
        format!(":{}", fence_ref()?),
        format!(":{floors}"),
        format!("+HEAD:{floors}"),
    ] {
        let push = format!(
            "push --atomic -o epoch-certificate={} origin {refspec}",
            a.certificate
        );
        run(&mut site.a.command(push))
            .await?
            .exits(1, &["belongs to the guard"])?;
    }
    assert_eq!(site.refs().await?, before);
    shell.cluster.unharmed()
}
