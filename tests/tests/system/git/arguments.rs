//! Compares `epochctl git push ARGS` with `git push ARGS`, each in a copy of the same repositories.

use std::path::Path;

use anyhow::{Result, ensure};
use epoch_tests::command_line::{ProcessOutput, run};
use epoch_tests::git_server::{GIT_ENV, write_script};
use epoch_tests::shell::Shell;
use tokio::process::Command;

use crate::writers::{Writer, succeeds};

/// A script that creates the repositories. `main` and `topic` are ahead of the server, `forked` has
/// diverged, and `new` is not on the server.
const REPOSITORIES: &str = r#"
    for it in origin other; do git init --template= --bare -b main $it; done
    git -C origin config receive.advertisePushOptions true
    git -C origin config core.hooksPath ../..
    git init --template= -b main work; cd work
    git remote add origin ../origin; git remote add other ../other
    commit() { git commit --allow-empty -m "$1"; }
    commit base; git branch topic; git switch -c forked; commit theirs
    git push -u origin main topic forked; git push origin main:old
    git switch main; commit ours
    for it in topic forked new; do git update-ref refs/heads/$it main; done
    git tag light; git tag -m note annotated"#;

const STATE: &str = "for it in origin other work; do
        echo $it; git -C $it for-each-ref refs/heads refs/tags refs/remotes
    done; cat work/.git/config origin/options";
const FENCES: &str =
    "for it in origin other; do git -C $it for-each-ref --format='%(contents)' refs/x-epoch; done";

/// The pushes that must be accepted. Each case has the git commands that run first, and the
/// arguments of the push.
const ACCEPTED: &[(&str, &str)] = &[
    ("", ""),
    ("", "other"),
    ("", "-u origin new topic:renamed"),
    ("switch new", "origin HEAD --set-upstream"),
    ("switch new; config push.autoSetupRemote true", ""),
    ("switch new; config push.default current", ""),
    ("branch -D forked; config push.default matching", ""),
    ("branch -u origin/old; config push.default upstream", ""),
    (
        "branch -u origin/old; config push.default upstream",
        "-f origin main",
    ),
    (
        "config remote.origin.push refs/heads/topic:refs/heads/review",
        "",
    ),
    ("config remote.origin.pushurl ../other", ""),
    ("config url.../other.pushInsteadOf ../origin", ""),
    ("config remote.pushDefault other", ""),
    ("switch forked", "-fq"),
    ("", "../origin +forked :old tag light"),
    ("", "--force-with-lease origin forked"),
    ("", "--force-with-lease=forked:origin/forked origin forked"),
    ("", "--force-with-lease=forked:main --force origin forked"),
    ("", "--delete origin old topic"),
    ("", "--tags"),
    ("", "--follow-tags"),
    ("", "--all --force --prune -u"),
    ("", "--dry-run -u origin new"),
    ("config push.pushOption configured", ""),
    (
        "config push.pushOption configured",
        "-o ci.skip --push-option=a=b",
    ),
];

const REFUSED_BY_BOTH: &[(&str, &str)] = &[
    ("", "origin forked"),
    ("", "origin missing"),
    ("", "--force --no-force origin forked"),
    (
        "update-ref refs/remotes/origin/forked main~",
        "--force-with-lease origin forked",
    ),
    ("switch new", ""),
    ("switch --detach", ""),
    ("branch -u origin/old", ""),
    ("config push.default nothing", ""),
    ("", "--delete origin"),
    ("branch -D forked", "--all origin light"),
    ("branch -D forked", "--all --tags"),
];

/// The pushes that only a fenced push refuses. Each case is as in `ACCEPTED`, with a part of the
/// expected message.
const REFUSED_WITH_A_FENCE: &[(&str, &str, &str)] = &[
    ("", "--mirror", "overwrite the fences"),
    (
        "config remote.origin.mirror true",
        "",
        "overwrite the fences",
    ),
    ("", "--no-atomic", "only an atomic push"),
    ("", "origin +refs/*:refs/*", "covers the fences"),
    ("", "origin main:refs/x-epoch/x", "covers the fences"),
    ("", "origin main ^refs/x-epoch/*", "covers the fences"),
    ("", "origin :x-epoch/x", "covers the fences"),
    ("", "origin HEAD:refs/for/main", "cannot be fenced"),
    ("", "origin main main:refs/pull/1/head", "cannot be fenced"),
    (
        "config remote.origin.push HEAD:refs/for/main",
        "",
        "cannot be fenced",
    ),
    (
        "config remote.origin.push refs/heads/*:refs/for/*",
        "origin main",
        "cannot be fenced",
    ),
    (
        "config push.default upstream; config branch.main.merge refs/for/main",
        "origin main",
        "cannot be fenced",
    ),
    ("", "--recurse-submodules=on-demand", "submodule"),
    ("remote set-url --add origin ../other", "", "several URLs"),
    // Without --atomic, git would push `main`.
    ("", "origin main forked", "atomic push failed"),
];

async fn bash(folder: &Path, script: &str) -> Result<String> {
    let mut bash = Command::new("bash");
    bash.args(["-ec", script]).current_dir(folder).envs(GIT_ENV);
    Ok(succeeds(&mut bash).await?.stdout)
}

struct Pushed {
    output: ProcessOutput,
    state: String,
    is_recorded: bool,
}

async fn in_a_copy(root: &Path, setup: &str, push: &mut Command) -> Result<Pushed> {
    let folder = tempfile::tempdir_in(root)?;
    let copy = folder.path();
    let setup: String = setup
        .split_terminator(';')
        .map(|it| format!("git {it};"))
        .collect();
    bash(copy, &format!("cp -r ../template/* .; cd work; {setup}")).await?;
    Ok(Pushed {
        output: run(push.current_dir(copy.join("work")).envs(GIT_ENV)).await?,
        state: bash(copy, STATE).await?,
        is_recorded: bash(copy, FENCES).await?.contains("a pushed"),
    })
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_fenced_push_leaves_what_git_push_leaves() -> Result<()> {
    let (mut shell, folder) = (Shell::with_nodes(1).await?, tempfile::tempdir()?);
    let (a, root) = (Writer::next(&shell, "a").await?, folder.path());
    let record_options = "env | grep '^GIT_PUSH_OPTION_[0-9]' | sort > options";
    write_script(&root.join("pre-receive"), record_options)?;
    bash(root, &format!("mkdir template; cd template {REPOSITORIES}")).await?;
    let fenced = async |setup, args| {
        in_a_copy(root, setup, &mut a.command(format!("git push {args}"))?).await
    };
    let mut differences = String::new();
    for (rows, is_accepted) in [(ACCEPTED, true), (REFUSED_BY_BOTH, false)] {
        for &(setup, args) in rows {
            let mut git = Command::new("git");
            git.arg("push").args(args.split_whitespace());
            let (plain, fenced) =
                tokio::try_join!(in_a_copy(root, setup, &mut git), fenced(setup, args))?;
            if [&plain, &fenced].map(|it| it.output.code == Some(0)) != [is_accepted; 2]
                || fenced.output.json().is_ok() != is_accepted
                || plain.state != fenced.state
                || fenced.is_recorded != (is_accepted && !args.contains("--dry-run"))
            {
                for Pushed {
                    output,
                    state,
                    is_recorded,
                } in [plain, fenced]
                {
                    differences += &format!(
                        "{setup}; push {args}: {output:?}, recorded: {is_recorded}\n{state}"
                    );
                }
            }
        }
    }
    for &(setup, args, cause) in REFUSED_WITH_A_FENCE {
        let Pushed {
            output,
            state,
            is_recorded,
        } = fenced(setup, args).await?;
        ensure!(
            output.code != Some(0) && output.stderr.contains(cause),
            "{args}: {output:?}"
        );
        let untouched = in_a_copy(root, setup, &mut Command::new("true")).await?;
        ensure!(state == untouched.state && !is_recorded, "{args}: {state}");
    }
    ensure!(differences.is_empty(), "{differences}");
    shell.cluster.unharmed()
}
