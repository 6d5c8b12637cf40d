//! The manual's example `coding-agent`.

use std::{env, fs, path};

use anyhow::{Context as _, Result};
use epoch_tests::binaries::binary;
use epoch_tests::command_line::run;
use epoch_tests::git_server::Transport;
use epoch_tests::shell::Shell;

use super::site::GitSite;
use crate::manual::EXAMPLES;
use crate::writers::Site as _;

/// Each case has what the agent does after its work, the expected exit code, and whether the clone
/// must be kept.
const AGENTS: [(&str, i32, bool); 7] = [
    ("true", 0, false),
    ("exit 7", 7, true),
    ("kill -TERM $PPID", 143, true),
    ("git remote set-url origin missing", 1, true),
    ("git switch main", 1, true),
    ("touch more; git stash -u -- more", 0, true),
    (
        "git switch -c side; git commit --allow-empty -m side; git switch -",
        0,
        true,
    ),
];

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn the_example_pushes_only_its_branch_and_keeps_unpushed_work() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let site = GitSite::start(Transport::Path).await?;
    let epochctl = path::absolute(binary("epochctl")?)?;
    let programs = epochctl.parent().context("no folder")?.display();
    let search_path = format!("{programs}:{}", env::var("PATH")?);
    for (number, (agent, code, is_kept)) in AGENTS.into_iter().enumerate() {
        let scratch = tempfile::tempdir()?;
        let branch = format!("agent/{number}");
        let mut command = shell.command(format!("run {branch} --holder a --ttl 1m --"))?;
        command
            .arg(format!("{EXAMPLES}/coding-agent"))
            .args([site.server.url(), &branch, "sh", "-ec"])
            .arg(format!("touch work; {agent}"))
            .env("PATH", &search_path)
            .env("TMPDIR", scratch.path());
        let output = run(site.a.enter(&mut command)).await?;
        output.exits(code, &[]).context(agent)?;
        assert_eq!(site.read().await?, "base", "{agent}");
        assert_eq!(site.refs().await?.contains(&branch), code == 0, "{agent}");
        let mut folders = fs::read_dir(&scratch)?.flatten().map(|entry| entry.path());
        let kept = folders.find(|folder| folder.join("work").exists());
        assert_eq!(kept.is_some(), is_kept, "{agent}");
        if let Some(kept) = kept {
            output.exits(code, &[&format!("kept in {}", kept.display())])?;
        }
    }
    shell.cluster.unharmed()
}
