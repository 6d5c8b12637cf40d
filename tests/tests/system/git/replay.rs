//! This file tests pushes that are repeated under the same intent. The second push is a replay only
//! if the first push did everything that the second asks for.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::ProcessOutput;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;
use serde_json::json;

use super::site::{GitSite, fence_ref};
use crate::writers::Writer;

/// The first push, the git commands that follow it, the second push, and a part of its message.
type Case = (&'static str, &'static str, &'static str, &'static str);

const TAG: &str = "tag -m note v1";
const TAG_AND_SET: &str = "tag -m note v1; config push.followTags true";
const REWIND: &str = "push -f origin main~:main";
const FOLLOW: &str = "--follow-tags origin main";
const OPTIONS: &str = "force, push options or signing";

/// Cases in which the remote's refs show that the second push asks for more, so no recorded details
/// are needed.
const WIDENED: &[Case] = &[
    (FOLLOW, TAG, FOLLOW, "refs/tags/v1"),
    ("origin main", TAG_AND_SET, "origin main", "refs/tags/v1"),
    ("--all", "", "--all --prune", "refs/heads/old"),
    (
        "-d origin old",
        "",
        "-d origin old --follow-tags",
        "refs/tags/v0",
    ),
];

const DIFFERENT: &[Case] = &[
    ("--tags", TAG, "--tags", "another payload"),
    ("origin main", "", "origin main :old", "another payload"),
    ("--tags", "tag v1 v0; tag -d v0", "--tags", "other refs"),
    (
        "origin topic",
        "branch -D topic; tag topic",
        "origin topic",
        "other refs",
    ),
    (
        "origin main",
        "config remote.origin.push refs/heads/main:refs/heads/live",
        "origin main",
        "other refs",
    ),
    ("origin main", "", "-f origin main", OPTIONS),
    ("origin main", "", "--force-with-lease origin main", OPTIONS),
    (
        "origin main",
        "config remote.origin.push +refs/heads/*:refs/heads/*",
        "origin main",
        OPTIONS,
    ),
    ("-o a origin main", "", "-o b origin main", OPTIONS),
    (
        "origin main",
        "config push.pushOption deploy",
        "origin main",
        OPTIONS,
    ),
    ("origin main", "", "--signed=if-asked origin main", OPTIONS),
];

const SAME: &[Case] = &[
    ("origin main", TAG, "-q --no-verify origin HEAD:main", ""),
    (
        "origin main",
        TAG_AND_SET,
        "--no-follow-tags origin main",
        "",
    ),
    (
        "-f -o a origin main",
        "config push.pushOption a",
        "origin +main",
        "",
    ),
    (
        "--all --prune",
        "push origin main:later",
        "--all --prune",
        "",
    ),
    (FOLLOW, "push origin :v0", FOLLOW, "do not have it now"),
    // The clone has a tag that someone else has pushed.
    (FOLLOW, "tag -m note v1; push origin v1", FOLLOW, ""),
];

/// Like [`SAME`], but the first push was made by a version that recorded no details.
const SAME_AS_AN_OLDER_PUSH: &[Case] = &[
    (FOLLOW, "", FOLLOW, ""),
    (FOLLOW, REWIND, FOLLOW, "do not have it now"),
    ("--all --prune", "push origin :topic", "--all --prune", ""),
    (
        "-d origin old --follow-tags",
        "",
        "-d origin old --follow-tags",
        "",
    ),
    ("-f -o a --tags", "", "-f -o a --tags", "an older epochctl"),
];

async fn git_each(site: &GitSite, commands: &str) -> Result<()> {
    for command in commands.split_terminator(';') {
        site.a.git(command).await?;
    }
    Ok(())
}

/// Prepares a site so that the clone's `main`, `topic` and tag `v0` are ahead of the server, which
/// also has the branch `old`.
async fn prepared(site: GitSite) -> Result<GitSite> {
    let bare = site.server.bare();
    bare.git("config receive.advertisePushOptions true").await?;
    let setup = "push origin main:old; tag -m note v0; commit --allow-empty -m work; branch topic";
    git_each(&site, setup).await?;
    Ok(site)
}

/// Rewrites the fence's last version without the details, which a pusher of format 4 lacks.
async fn forget_details(site: &GitSite) -> Result<()> {
    let (bare, fence) = (site.server.bare(), fence_ref()?);
    let message = bare.message(&fence).await?;
    let (subject, rest) = message.split_once("\ndetails ").context("no details")?;
    let older = format!("{subject}\n{}", rest.split_once('\n').context("no JSON")?.1);
    let tag = bare.tag(&older).await?;
    bare.git(["update-ref", &fence, &tag]).await.map(drop)
}

/// Runs a case, and returns the second push's output. That push must change no ref.
async fn repeat(a: &Writer<'_>, case: Case, is_older: bool) -> Result<ProcessOutput> {
    let (first, between, second, _) = case;
    let site = prepared(GitSite::start(Transport::Path).await?).await?;
    let push = async |args| site.run(a, format!("git push --intent i {args}")).await;
    push(first).await?.exits(0, &[])?;
    if is_older {
        forget_details(&site).await?;
    }
    git_each(&site, between).await?;
    let before = site.refs().await?;
    let output = push(second).await?;
    ensure!(site.refs().await? == before, "{output:?}");
    Ok(output)
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_push_that_asks_for_more_than_its_intent_did_is_refused() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let a = Writer::next(&shell, "a").await?;
    for (cases, is_older) in [(WIDENED, false), (WIDENED, true), (DIFFERENT, false)] {
        for &case in cases {
            let refused = repeat(&a, case, is_older)
                .await?
                .exits(1, &["INTENT_REUSED", case.3]);
            refused.with_context(|| format!("{case:?}, older: {is_older}"))?;
        }
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_push_that_asks_for_nothing_more_is_a_replay() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let a = Writer::next(&shell, "a").await?;
    for (cases, is_older) in [(SAME, false), (SAME_AS_AN_OLDER_PUSH, true)] {
        for &case in cases {
            let output = repeat(&a, case, is_older).await?;
            output
                .exits(0, &[case.3])
                .with_context(|| format!("{case:?}"))?;
            assert_eq!(output.json()?, json!({"revision": 1, "replayed": true}));
        }
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_successors_clone_finds_the_details_and_a_replay_sets_its_upstream() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = prepared(GitSite::guarded(&shell, Transport::Path).await?).await?;
    let a = Writer::next(&shell, "a").await?;
    for args in [
        "--intent i --follow-tags origin topic",
        "--intent j -f origin main",
    ] {
        site.run(&a, format!("git push {args}"))
            .await?
            .exits(0, &[])?;
    }
    let b = Writer::next(&shell, "b").await?;
    let clone = site.clone_of(&b);
    clone.git("fetch origin").await?;
    clone.git("switch --no-track -c topic origin/topic").await?;
    let push = async |args| site.run(&b, format!("git push origin topic {args}")).await;
    push("--intent i -f")
        .await?
        .exits(1, &["INTENT_REUSED", OPTIONS])?;
    let replay = push("--intent i --follow-tags -u").await?;
    assert_eq!(replay.json()?, json!({"revision": 1, "replayed": true}));
    assert_eq!(
        clone.git("rev-parse --abbrev-ref @{u}").await?,
        "origin/topic"
    );

    clone.git(TAG).await?;
    push("--intent i --follow-tags")
        .await?
        .exits(1, &["refs/tags/v1", "new intent id"])?;
    push("--intent k --follow-tags").await?.exits(0, &[])?;
    ensure!(site.refs().await?.contains("refs/tags/v1"));
    shell.cluster.unharmed()
}
