//! Operating the server's hook.

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run;
use epoch_tests::eventually;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use serde_json::json;

use super::site::GitSite;
use crate::writers::{SCOPE, Site as _, Writer, is_superseded};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn rules_are_added_and_dropped_and_the_fences_outlive_the_guard() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::start(Transport::Path).await?;
    let (bare, pin) = (site.server.bare(), shell.cluster.pin()?);
    let plain =
        async |branch| run(&mut site.a.command(format!("push origin +HEAD:{branch}"))).await;
    let rules =
        async |flags: &str| anyhow::Ok(site.guard(&shell, flags).await?.json()?["branches"].take());
    let state = async || anyhow::Ok((site.refs().await?, bare.git("config --list").await?));
    let (a, b) = (
        Writer::next(&shell, "a").await?,
        Writer::next(&shell, "b").await?,
    );
    // If a scope's first push fails, it leaves a fence ref that holds no fence yet.
    site.run(&a, "git push origin missing")
        .await?
        .exits(1, &[])?;
    rules(&format!("--pin {pin} --branch main={SCOPE}")).await?;
    site.writes(&b, "first").await?;

    let before = state().await?;
    for flags in ["", &format!("--pin {pin} --branch main={SCOPE}")] {
        assert_eq!(rules(flags).await?, json!({"main": SCOPE}));
    }
    bare.git("config receive.denyNonFastForwards true").await?;
    site.run(&b, "git push --force")
        .await?
        .exits(1, &["non-fast-forward"])?;
    bare.git("config --unset receive.denyNonFastForwards")
        .await?;
    plain("main").await?.exits(1, &["epochctl git push"])?;
    assert_eq!(state().await?, before);

    assert_eq!(
        rules("--branch agent/*=code/*").await?,
        json!({"main": SCOPE, "agent/*": "code/*"})
    );
    site.run(&b, "git push origin HEAD:agent/7")
        .await?
        .exits(1, &["CERTIFICATE_INVALID", "code/7"])?;
    plain("unprotected").await?.exits(0, &[])?;
    assert_eq!(
        rules("--unprotect main").await?,
        json!({"agent/*": "code/*"})
    );
    site.guard(&shell, "--unprotect main")
        .await?
        .exits(2, &["no rule"])?;
    plain("main").await?.exits(0, &[])?;
    plain("agent/7").await?.exits(1, &["code/7"])?;

    for _ in 0..2 {
        site.guard(&shell, "--remove").await?.exits(0, &[])?;
    }
    plain("agent/7").await?.exits(0, &[])?;
    is_superseded(&run(&mut site.write(&a, "late").await?).await?)?;
    assert_eq!(site.writes(&b, "second").await?, 2);
    // Install the hook again. B's next push must succeed, although B's clone last saw the server
    // without the hook.
    rules(&format!("--pin {pin} --branch main={SCOPE}")).await?;
    assert_eq!(site.writes(&b, "third").await?, 3);
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_hook_learns_a_rotated_key_from_pushers() -> Result<()> {
    let mut shell = Shell::start(Cluster::init_as(&["--key-max-age", "1s"])?).await?;
    let site = GitSite::guarded(&shell, Transport::Http).await?;
    // A certificate's header names its key.
    let header = async || {
        let certificate = Writer::next(&shell, "a").await?.certificate;
        anyhow::Ok(certificate.split('.').next().map(str::to_owned))
    };
    let trust = async || site.server.bare().git("rev-parse refs/x-epoch/guard").await;
    let (old_header, old_trust) = (header().await?, trust().await?);
    shell.json("key rotate").await?;
    eventually!(header().await? != old_header);
    site.writes(&Writer::next(&shell, "b").await?, "rotated")
        .await?;
    ensure!(trust().await? != old_trust);
    shell.cluster.unharmed()
}
