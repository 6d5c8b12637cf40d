//! The fences of version 0.2.0 are commits, and `git convert` turns them into tags.
//!
//! `tests/samples/git-fences-5.bundle` has the refs that 0.2.0 left on a server. The scope `job`
//! pushed `main` twice: with `--force --intent first`, and with `--intent second`. The scope `other`
//! has a barrier, `probed` has a failed push, and `gone/1` was pruned.

use anyhow::{Result, ensure};
use epoch_tests::command_line::run;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use serde_json::json;

use super::site::{GitSite, fence_ref};
use crate::writers::Writer;
use crate::writers::pruning::PrunedSite as _;

const BUNDLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/samples/git-fences-5.bundle");

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_stored_fence_takes_no_push_until_its_owner_converts_it_whole() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let a = Writer::next(&shell, "a").await?;
    let probed = Writer::take(&shell, "a", "probed", "10m").await?;
    for site in [
        GitSite::start(Transport::Http).await?,
        GitSite::guarded(&shell, Transport::Path).await?,
    ] {
        let (bare, fence) = (site.server.bare(), fence_ref()?);
        bare.git(["fetch", BUNDLE, "+refs/*:refs/*"]).await?;
        site.a.git("fetch").await?;
        site.deploy_every_push()?;
        bare.git("--work-tree=../site checkout -qf main").await?;
        let (before, stored) = (site.refs().await?, bare.message(&fence).await?);
        let retention = site.report(&shell, "retention").await?;
        assert_eq!(retention["floors"][0]["prefix"], "gone/");

        // The sample is from another cluster. A replacement keeps its revision and its intents.
        let advance = "git advance --replace-cluster";
        let refused = site.run(&a, advance).await?;
        refused.exits(1, &["epochctl git convert", "Convert the git fences"])?;
        assert_eq!(site.refs().await?, before);
        for (args, count) in [("convert --prefix job", 1), ("convert", 1), ("convert", 0)] {
            let report = site.report(&shell, args).await?;
            assert_eq!(report, json!({"converted": count, "damaged": []}));
        }
        assert_eq!(site.report(&shell, "retention").await?, retention);
        let converted = bare.message(&fence).await?;
        let state = |message: &str| {
            let (_, rest) = message.split_once("\ndates ")?;
            Some(rest.split_once(r#","refs":"#)?.0.to_owned())
        };
        ensure!(state(&stored).is_some() && state(&converted) == state(&stored));
        assert_eq!(converted.matches("old pushed main").count(), 2);

        site.run(&a, advance).await?.exits(0, &[])?;
        let first = "git push origin origin/main~:main --intent first";
        let unforced = site.run(&a, first).await?;
        unforced.exits(1, &["INTENT_REUSED", "differs in force"])?;
        let forced = site.run(&a, format!("{first} --force")).await?;
        assert_eq!(forced.json()?, json!({"revision": 1, "replayed": true}));
        site.run(&probed, "git advance").await?.exits(0, &[])?;
        site.is_deployed()?;
        let next = "git push origin origin/main:refs/heads/next";
        assert_eq!(site.run(&a, next).await?.json()?["revision"], 3);
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_conversion_names_the_refs_that_it_cannot_read() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::start(Transport::Path).await?;
    let (bare, fence) = (site.server.bare(), fence_ref()?);
    bare.git(["fetch", BUNDLE, "+refs/*:refs/*"]).await?;
    bare.git(["update-ref", &fence, "main"]).await?;
    let output = run(&mut site.operate(&shell, "convert")?).await?;
    output.exits(1, &["unreadable fences were left (1)", &fence])?;
    assert_eq!(site.refs().await?.matches(" tag\t").count(), 1);
    shell.cluster.unharmed()
}

mod slow {
    use anyhow::Context as _;
    use epoch_tests::eventually;
    use tokio::process::Command;

    use super::*;
    use crate::writers::pruning::PRUNE;
    use crate::writers::{SCOPE, Site as _, is_superseded, succeeds};

    const STEP: &str = r#"(upgrade step "Convert the git fences" in the changelog of 0.3.0)"#;

    /// Returns the same command for the last release's `epochctl`, with its output as text.
    fn released(command: &Command) -> Result<Command> {
        let command = command.as_std();
        let mut old = Command::new(epoch_tests::binaries::last_programs()?.join("epochctl"));
        // Leave out what `env` takes: its option, and the new program.
        old.args(command.get_args().skip(2));
        old.envs(
            command
                .get_envs()
                .filter_map(|(name, it)| Some((name, it?))),
        );
        old.current_dir(command.get_current_dir().context("no folder")?);
        old.env("EPOCHCTL_OUTPUT", "table");
        Ok(old)
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, last-release): run scripts/test long"]
    async fn a_hook_and_pushers_of_the_last_release_work_or_name_the_upgrade_step() -> Result<()> {
        let mut shell = Shell::with_nodes(1).await?;
        let site = GitSite::start(Transport::Path).await?;
        let pin = shell.cluster.pin()?;
        let mut guard = shell.command(format!("guard git . --pin {pin} --branch main={SCOPE}"))?;
        succeeds(&mut released(site.server.bare().enter(&mut guard))?).await?;
        let old_push = async |writer: &Writer<'_>, text: &str| {
            let mut push = released(&site.write(writer, text).await?)?;
            run(push.args(["--intent", text])).await
        };
        let is_refused = async |mut command: Command, words: &str| {
            let before = site.refs().await?;
            let output = run(command.env("EPOCHCTL_OUTPUT", "table")).await?;
            output.exits(1, &[words, STEP])?;
            ensure!(site.refs().await? == before);
            Ok(())
        };

        let late = Writer::next(&shell, "a").await?;
        is_refused(site.advance(&late)?, "the server's hook is an older").await?;
        let a = Writer::next(&shell, "a").await?;
        old_push(&a, "old-hook").await?.exits(0, &[])?;
        site.guard(&shell, "").await?.exits(0, &[])?;
        old_push(&a, "new-hook").await?.exits(0, &[])?;
        is_superseded(&run(&mut site.write(&late, "late").await?).await?)?;
        is_refused(site.write(&a, "early").await?, "epochctl git convert").await?;

        // The owner's other commands leave the fence a commit.
        site.report(&shell, "retention --intent-age 1s").await?;
        shell.json(format!("revoke {SCOPE}")).await?;
        let trim = "prune --intents-only --yes";
        eventually!(site.report(&shell, trim).await?["trimmed"] == 1);
        site.report(&shell, "retention --intent-age 1d").await?;
        let a = Writer::next(&shell, "a").await?;
        old_push(&a, "trimmed").await?.exits(0, &[])?;

        // A's clone still has the commit as its copy of the fence.
        assert_eq!(site.report(&shell, "convert").await?["converted"], 1);
        assert_eq!(site.writes(&a, "converted").await?, 4);
        let mut repeated = site.write(&a, "trimmed").await?;
        let replay = succeeds(repeated.args(["--intent", "trimmed"])).await?;
        assert_eq!(replay.json()?, json!({"revision": 3, "replayed": true}));
        let b = Writer::next(&shell, "b").await?;
        is_refused(released(&site.write(&b, "old").await?)?, "0.3.0 or later").await?;
        is_refused(released(&site.advance(&b)?)?, "0.3.0 or later").await?;
        shell.cluster.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (shell, last-release): run scripts/test long"]
    async fn a_pusher_of_the_last_release_obeys_a_floor_that_was_pushed_as_a_tag() -> Result<()> {
        let mut shell = Shell::with_nodes(1).await?;
        let site = GitSite::start(Transport::Path).await?;
        let a = Writer::next(&shell, "a").await?;
        succeeds(&mut released(&site.write(&a, "first").await?)?).await?;
        site.becomes_idle(&shell).await?;
        let prune = format!("{PRUNE} --yes");
        site.report(&shell, &prune).await?;
        let late = run(&mut released(&site.write(&a, "late").await?)?).await?;
        late.exits(4, &["floor"])?;
        let b = Writer::next(&shell, "b").await?;
        succeeds(&mut released(&site.write(&b, "next").await?)?).await?;
        shell.cluster.unharmed()
    }
}
