//! A fence is a tag of a blob, which a deploy hook cannot check out, and which has no parents.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::eventually;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use rustix::process::Signal;
use serde_json::json;

use super::site::{GitPoint, GitSite, fence_ref};
use crate::writers::pruning::{PRUNE, PrunedSite as _};
use crate::writers::{SCOPE, Site as _, Writer, succeeds};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_hook_that_checks_out_every_pushed_ref_keeps_the_deployed_files() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for site in [
        GitSite::start(Transport::Http).await?,
        GitSite::guarded(&shell, Transport::Path).await?,
    ] {
        let bare = site.server.bare();
        bare.git("config receive.fsckObjects true").await?;
        bare.git("config receive.denyNonFastForwards true").await?;
        bare.git("config transfer.hideRefs refs/hidden").await?;
        site.deploy_every_push()?;
        fs::write(site.a.path().join("index.html"), "page")?;
        site.a.git("add index.html").await?;
        site.a.commit("page").await?;

        let a = Writer::next(&shell, "a").await?;
        site.run(&a, "git push --intent i").await?.exits(0, &[])?;
        site.is_deployed().context("push")?;
        let rejected = site.run(&a, "git push origin HEAD:refs/hidden/1 --intent j");
        rejected.await?.exits(1, &[])?;
        site.is_deployed().context("retraction")?;
        succeeds(&mut site.advance(&Writer::next(&shell, "b").await?)?).await?;
        site.is_deployed().context("barrier")?;
        site.report(&shell, "retention --intent-age 1s").await?;
        site.is_deployed().context("retention")?;
        shell.json(format!("revoke {SCOPE}")).await?;
        eventually!(site.report(&shell, "prune --intents-only --yes").await?["trimmed"] == 1);
        site.is_deployed().context("expired intents")?;
        // The fence must reach no earlier version, however many there were.
        let reachable = bare.git(["rev-list", "--objects", &fence_ref()?]).await?;
        assert_eq!(reachable.lines().count(), 2, "{reachable}");
        let prune = format!("{PRUNE} --yes");
        eventually!(site.report(&shell, &prune).await?["forgotten"] == json!([SCOPE]));
        site.is_deployed().context("prune")?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_push_that_is_too_old_for_the_fences_list_has_an_unknown_outcome() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::start(Transport::Path).await?;
    let (a, fence) = (Writer::next(&shell, "a").await?, fence_ref()?);
    // Leaves the fence as 100 more pushes would.
    let overtake = async || {
        let bare = site.server.bare();
        let message = bare.message(&fence).await?;
        let (subject, _) = message.split_once('\n').context("no subject")?;
        let (_, rest) = message.split_once("\ndates ").context("no dates")?;
        let others = format!("after {} other\n", "1".repeat(40)).repeat(100);
        let message = format!("{subject}\n\n{others}dates {rest}");
        let tag = bare.tag(&message).await?;
        bare.git(["update-ref", &fence, &tag]).await
    };
    site.writes(&a, "first").await?;
    let write = site.write(&a, "second").await?;
    let paused = site.pause(write, GitPoint::PreReceive).await?;
    overtake().await?;
    let output = paused.end(Signal::CONT).await?;
    output.exits(6, &["outcome is unknown", "moved too often"])?;
    assert_eq!(site.writes(&a, "second").await?, 2);

    // Here git sends nothing, because it sees that the clone's copy of the fence is stale.
    overtake().await?;
    assert_eq!(site.writes(&a, "third").await?, 3);
    let message = site.server.bare().message(&fence).await?;
    ensure!(message.matches("\nafter ").count() == 100, "{message}");
    shell.cluster.unharmed()
}
