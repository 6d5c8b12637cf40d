//! This file tests that a refused worker stays refused, and a refused push moves no ref.

use anyhow::Result;
use epoch_tests::command_line::run;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use rustix::process::Signal;

use super::site::{GitPoint, GitSite, fence_ref};
use crate::writers::{Site as _, Writer, is_superseded, succeeds};

/// Push arguments that create, move and delete refs of each kind, after [`add_refs_of_each_kind`].
const EACH_KIND: &str = "--force --follow-tags origin main main:refs/heads/new :refs/heads/old \
    main:refs/tags/new :refs/tags/old main:refs/notes/old main:refs/z/new :refs/z/old";

async fn add_refs_of_each_kind(site: &GitSite) -> Result<()> {
    for kind in ["heads", "tags", "notes", "z"] {
        let create = format!("update-ref refs/{kind}/old main");
        site.server.bare().git(create).await?;
    }
    site.a.commit("late").await?;
    site.a.git("tag -m note annotated").await.map(drop)
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_clone_that_saw_a_higher_fence_refuses_after_the_server_loses_it() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let a = Writer::next(&shell, "a").await?;
    let b = Writer::next(&shell, "b").await?;
    let fence = fence_ref()?;
    for is_rewound in [false, true] {
        let site = GitSite::start(Transport::Path).await?;
        site.writes(&a, "first").await?;
        let first = site.server.bare().git(["rev-parse", &fence]).await?;
        let loss = match is_rewound {
            true => format!("-C ../origin.git update-ref {fence} {first}"),
            false => "push --mirror origin".to_owned(),
        };
        site.writes(&b, "second").await?;
        is_superseded(&site.run(&a, "git push --force").await?)?;
        site.server.clone_as("other").await?.git(loss).await?;
        let before = site.refs().await?;
        // The same push is tried twice, because the fetch in the first try also removes the fence
        // from the clone's refs.
        for late in [
            "git push --force",
            "git push --force",
            "git push --force ../origin.git main",
            "git advance",
        ] {
            let output = site.run(&a, late).await?;
            output.exits(4, &["EPOCH_SUPERSEDED", "this clone has seen"])?;
            assert_eq!(site.refs().await?, before, "{late}");
        }
        site.writes(&b, "third").await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_late_push_moves_no_ref_of_any_kind() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    for site in [
        GitSite::start(Transport::Http).await?,
        GitSite::guarded(&shell, Transport::Path).await?,
    ] {
        add_refs_of_each_kind(&site).await?;
        let push = format!("git push {EACH_KIND}");
        for point in [GitPoint::Decided, GitPoint::PreReceive] {
            let a = Writer::next(&shell, "a").await?;
            succeeds(&mut site.advance(&a)?).await?;
            let paused = site.pause(site.command(&a, &*push)?, point).await?;
            let b = Writer::next(&shell, "b").await?;
            succeeds(&mut site.advance(&b)?).await?;
            let before = site.refs().await?;
            is_superseded(&paused.end(Signal::CONT).await?)?;
            assert_eq!(site.refs().await?, before, "{point:?}");
        }
        let holder = Writer::next(&shell, "a").await?;
        site.run(&holder, push).await?.exits(0, &[])?;
        assert!(site.refs().await?.contains("refs/tags/annotated"));
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_hook_refuses_all_refs_of_a_plain_push_or_none() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::guarded(&shell, Transport::Path).await?;
    add_refs_of_each_kind(&site).await?;
    let before = site.refs().await?;
    for arguments in [EACH_KIND, "--mirror origin"] {
        let output = run(&mut site.a.command(format!("push {arguments}"))).await?;
        output.exits(1, &["has no certificate"])?;
        assert_eq!(site.refs().await?, before, "{arguments}");
    }
    site.a.git("push origin annotated :refs/z/old").await?;
    shell.cluster.unharmed()
}
