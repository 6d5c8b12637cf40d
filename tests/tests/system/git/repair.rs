//! `git repair`. A rival cluster, restored with the same root key, has a higher incarnation, as a
//! thief's would.

use anyhow::{Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::command_line::run;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use serde_json::json;

use super::site::{GitSite, fence_ref};
use crate::writers::pruning::{PRUNE, PrunedSite as _};
use crate::writers::{SCOPE, Site as _, Writer, is_superseded, succeeds};

async fn rival_of(shell: &Shell) -> Result<Shell> {
    shell.json("backup save last.backup").await?;
    let backup = shell.cluster.path().join("last.backup");
    Shell::start(shell.cluster.restored(&backup, 0)?).await
}

/// The command `repair`, with the rival's incarnation named as forged.
async fn repair_after(rival: &Shell) -> Result<String> {
    let status = rival.json("status").await?;
    let forged = text(&status, "incarnation")?;
    Ok(format!("repair --forged-incarnation {forged}"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_forged_fence_is_never_pruned_and_its_owner_replaces_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let mut rival = rival_of(&shell).await?;
    for (site, has_hook) in [
        (GitSite::start(Transport::Http).await?, false),
        (GitSite::guarded(&shell, Transport::Path).await?, true),
    ] {
        let (bare, fence) = (site.server.bare(), fence_ref()?);
        let first = async |writer: &Writer<'_>| {
            let mut write = site.write(writer, "first").await?;
            run(write.args(["--intent", "i"])).await
        };
        let a = Writer::next(&shell, "a").await?;
        first(&a).await?.exits(0, &[])?;
        // B holds the scope, but has not reached the server.
        let b = Writer::next(&shell, "b").await?;
        let thief = Writer::next(&rival, "b").await?;
        succeeds(&mut site.advance(&thief)?).await?;
        bare.git(format!("update-ref {fence}-notice {fence}"))
            .await?;
        site.run(&a, "git advance").await?.exits(4, &[])?;

        let prune = site.report(&shell, "prune --prefix job --after 1ms --yes");
        assert_eq!(prune.await?["kept"], json!({"ahead": 1}));
        assert_eq!(site.report(&shell, "retention").await?["floors"], json!([]));
        let before = site.refs().await?;
        if has_hook {
            let refused = run(&mut site.operate(&shell, "repair --yes")?).await?;
            refused.exits(1, &["the hook trusts", "--replace-pin"])?;
            assert_eq!(site.refs().await?, before);
            // This stands for the change to a new root key, which resets the hook's trust too.
            let flags = format!("--pin {} --branch main={SCOPE}", shell.cluster.pin()?);
            site.guard(&shell, "--remove").await?.exits(0, &[])?;
            site.guard(&shell, &flags).await?.exits(0, &[])?;
        }
        let before = site.refs().await?;
        let refused = run(&mut site.operate(&shell, "repair --yes")?).await?;
        refused.exits(1, &["real restore", "--forged-incarnation"])?;
        let repair = repair_after(&rival).await?;
        let listed = run(&mut site.operate(&shell, &repair)?).await?;
        listed.exits(1, &["ahead of the cluster: 1"])?;
        assert_eq!(listed.json()?["ahead"][0]["name"], SCOPE);
        assert_eq!(site.refs().await?, before);

        site.report(&shell, &format!("{repair} --yes")).await?;
        assert_eq!(site.report(&shell, "repair").await?["ahead"], json!([]));
        // Both clones have seen the forged fence, and must now go by the new one.
        for late in [&a, &b] {
            is_superseded(&run(&mut site.write(late, "late").await?).await?)?;
        }
        let next = Writer::next(&shell, "a").await?;
        let replayed = json!({"revision": 1, "replayed": true});
        assert_eq!(first(&next).await?.json()?, replayed);
        assert_eq!(site.writes(&next, "second").await?, 2);
        let last = Writer::next(&shell, "b").await?;
        assert_eq!(site.writes(&last, "third").await?, 3);
    }
    shell.cluster.unharmed().and(rival.cluster.unharmed())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_floor_that_a_thief_has_raised_is_replaced() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let mut rival = rival_of(&shell).await?;
    let site = GitSite::start(Transport::Path).await?;
    let late = Writer::next(&shell, "a").await?;
    succeeds(&mut site.advance(&Writer::next(&rival, "b").await?)?).await?;
    site.becomes_idle(&rival).await?;
    site.report(&rival, &format!("{PRUNE} --yes")).await?;
    let refused = site.run(&late, "git advance").await?;
    refused.exits(4, &["floor"])?;

    let mut stranger = Shell::with_nodes(1).await?;
    let refused = run(&mut site.operate(&stranger, "repair --yes")?).await?;
    ensure!(
        refused.code != Some(0) && refused.stderr.contains("belong to cluster"),
        "{refused:?}"
    );
    stranger.cluster.unharmed()?;

    let repair = repair_after(&rival).await? + " --yes";
    let report = site.report(&shell, &repair).await?;
    assert_eq!(report["ahead"][0]["kind"], "floor");
    let refused = run(&mut site.write(&late, "late").await?).await?;
    refused.exits(4, &["floor"])?;
    let next = Writer::next(&shell, "a").await?;
    assert_eq!(site.writes(&next, "first").await?, 1);
    shell.cluster.unharmed().and(rival.cluster.unharmed())
}
