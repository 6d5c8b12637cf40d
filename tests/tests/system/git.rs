//! This file tests `epochctl git` and `epochctl guard git`, with real git and a real cluster.

mod arguments;
mod coding_agent;
mod convert;
mod deploy;
mod hook;
mod late;
mod pitfalls;
mod prune;
mod refused;
mod repair;
mod replay;
mod site;

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::command_line::run;
use epoch_tests::git_server::{Transport, write_script};
use epoch_tests::shell::Shell;
use serde_json::json;

use self::site::{GitSite, fence_ref};
use crate::writers::{Site as _, Writer, checks, succeeds};

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_push_whose_answer_was_lost_is_found_and_not_made_twice() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for site in [
        GitSite::start(Transport::Path).await?,
        GitSite::guarded(&shell, Transport::Http).await?,
    ] {
        let a = Writer::next(&shell, "a").await?;
        succeeds(&mut site.advance(&a)?).await?;
        // This hook kills its parent, the server's `git receive-pack`, right after the refs are
        // committed.
        let dies = r#"[[ $1 != committed ]] || { rm "$0"; kill -KILL $PPID; }"#;
        site.server.hook("reference-transaction", dies)?;
        let output = run(&mut site.write(&a, "unanswered").await?).await?;
        output.exits(0, &["answer was lost"])?;
        assert_eq!(output.json()?, json!({"revision": 1, "replayed": false}));
        assert_eq!(site.read().await?, "unanswered");
        assert_eq!(site.writes(&a, "second").await?, 2);
        checks::an_intent_takes_effect_once(&shell, &site).await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn another_cluster_is_refused_until_it_replaces_the_first() -> Result<()> {
    checks::only_a_flag_replaces_the_cluster(&GitSite::start(Transport::Path).await?).await
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn awkward_scopes_get_distinct_fences_and_dashes_stay_text() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::start(Transport::Path).await?;
    checks::awkward_scopes_get_distinct_fences(&shell, &site).await?;

    let flags = format!("--pin {} --branch --mirror=-s", shell.cluster.pin()?);
    site.guard(&shell, &flags).await?.exits(0, &[])?;
    let a = Writer::take(&shell, "a", "-s", "10m").await?;
    site.a.git("symbolic-ref HEAD refs/heads/--mirror").await?;
    for args in [
        "--scope -s --intent -i -u -- origin --mirror",
        "-f -- origin --mirror",
        "",
    ] {
        let commit = site.a.commit("dash").await?;
        let mut plain = site.a.command("push -- origin --mirror");
        run(&mut plain).await?.exits(1, &["the scope \"-s\""])?;
        site.run(&a, format!("git push {args}"))
            .await?
            .exits(0, &[])?;
        ensure!(
            site.refs()
                .await?
                .contains(&format!("{commit} commit\trefs/heads/--mirror"))
        );
    }
    assert_eq!(site.read().await?, "text");
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_history_names_each_holder_and_only_the_hook_gets_a_certificate() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let plain = GitSite::start(Transport::Http).await?;
    plain
        .server
        .bare()
        .git("config receive.advertisePushOptions true")
        .await?;
    for (site, has_hook) in [
        (plain, false),
        (GitSite::guarded(&shell, Transport::Http).await?, true),
    ] {
        let (bare, folder) = (site.server.bare(), site.server.folder());
        let (a, b) = (
            Writer::next(&shell, "a").await?,
            Writer::next(&shell, "b").await?,
        );
        let signatures = [&a, &b].map(|it| &it.certificate[it.certificate.len() - 40..]);
        let certificates_in = |text: &str| signatures.map(|it| text.contains(it));
        let read = |name| fs::read_to_string(folder.join(name));
        // The environment has the push options and the HTTP headers.
        site.server.hook("pre-receive", "env >> ../received")?;
        let pre_push = site.a.path().join(".git/hooks/pre-push");
        write_script(&pre_push, "cut -d' ' -f3 > ../offered; test -e ../approved")?;
        succeeds(&mut site.advance(&a)?).await?;
        site.a.commit("work").await?;
        let before = site.refs().await?;
        site.run(&a, "git push")
            .await?
            .exits(1, &["git push failed"])?;
        assert_eq!(site.refs().await?, before);
        fs::write(folder.join("approved"), "")?;
        site.run(&a, "git push origin main").await?.exits(0, &[])?;
        assert_eq!(read("offered")?, "refs/heads/main\n");
        // A barrier needs no clone.
        succeeds(site.advance(&b)?.arg(site.server.url()).current_dir(folder)).await?;

        let history = format!(
            "epoch {0}, revision 1: b raised the fence\n\
             epoch {1}, revision 1: a pushed main\n\
             epoch {1}, revision 0: a raised the fence",
            b.epoch, a.epoch
        );
        let message = bare.message(&fence_ref()?).await?;
        let subjects = message
            .lines()
            .filter_map(|line| Some(&line[line.find("epoch ")?..]));
        assert_eq!(subjects.collect::<Vec<_>>().join("\n"), history);
        let stored = bare.git("cat-file --batch-all-objects --batch").await?;
        assert_eq!(certificates_in(&stored), [false; 2]);
        assert_eq!(certificates_in(&read("received")?), [has_hook; 2]);
        bare.git("fsck --strict").await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_wrong_url_a_server_without_atomic_pushes_and_a_damaged_fence_are_named() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for transport in [Transport::Path, Transport::Http] {
        let (site, a) = (
            GitSite::start(transport).await?,
            Writer::next(&shell, "a").await?,
        );
        let (bare, fence) = (site.server.bare(), fence_ref()?);
        let is_refused = async |parts: &[&str]| {
            let before = site.refs().await?;
            for mut command in [site.write(&a, "refused").await?, site.advance(&a)?] {
                run(&mut command).await?.exits(1, parts)?;
            }
            ensure!(site.refs().await? == before);
            Ok(())
        };
        // The exit code must not be 6, which invites a retry.
        let mistyped = format!("git push {}x main", site.server.url());
        site.run(&a, mistyped)
            .await?
            .exits(1, &["the remote's name"])?;
        bare.git("config receive.advertiseAtomic false").await?;
        is_refused(&["UNIMPLEMENTED", "does not support atomic pushes"]).await?;
        bare.git("config receive.advertiseAtomic true").await?;

        site.writes(&a, "first").await?;
        let good = bare.message(&fence).await?;
        let store = async |message: &str| {
            let tag = bare.tag(message).await?;
            bare.git(["update-ref", &fence, &tag]).await
        };
        for (damaged, cause) in checks::damaged(&good, "belongs to the scope") {
            store(&damaged).await?;
            is_refused(&[&fence, cause]).await?;
        }
        store(&good).await?;
        assert_eq!(site.writes(&a, "second").await?, 2);
    }
    shell.cluster.unharmed()
}
