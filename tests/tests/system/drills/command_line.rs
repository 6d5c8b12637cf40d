//! This file tests mistakes on the command line, and a drill that is interrupted.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::command_line::{Subprocess, run_offline};
use epoch_tests::{eventually, folder, procfs};
use rustix::process::Signal;

use super::on_own_cluster;

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn mistakes_are_named_before_anything_starts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let report = folder.path().join("report.html");
    fs::write(&report, "<html>")?;
    let (out, report_path) = (folder.path().display(), report.display());
    for (arguments, part) in [
        ("run leader-kil".to_owned(), "no drill \"leader-kil\""),
        ("run node-restart".to_owned(), "only with --cluster"),
        ("run all --cluster".to_owned(), "--accept-disruption"),
        (
            "run node-restart --cluster --accept-disruption".to_owned(),
            "add --restart-command",
        ),
        ("run all --accept-disruption".to_owned(), "--cluster"),
        ("run all --epochd /nowhere".to_owned(), "no file /nowhere"),
        ("run resource".to_owned(), "needs --write-command and"),
        ("run resource leader-kill".to_owned(), "runs alone"),
        ("run all --read-command true".to_owned(), "runs alone"),
        (
            "run resource --write-command true --read-command true --holder h".to_owned(),
            "add --cluster",
        ),
        (
            format!("run Leader_Kill --epochd /bin/true --out {out}"),
            "an earlier run",
        ),
        (format!("check {report_path}"), "line 1: expected value"),
        (
            format!("check --report {report_path} {out}/other"),
            "overwrite",
        ),
        (format!("check {out}/missing"), "No such file"),
    ] {
        run_offline(format!("drill {arguments}"))
            .await?
            .exits(2, &[part])?;
    }
    assert_eq!(fs::read_to_string(report)?, "<html>");
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_interrupted_drill_fails_and_leaves_no_node_and_ignores_the_hosts_settings() -> Result<()>
{
    for signal in [Signal::TERM, Signal::KILL] {
        let (out, temporary) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut command = on_own_cluster("leader-pause", out.path())?;
        // Set `EPOCHD_CONFIG` as on a host that has a real node. The drill's nodes must not inherit
        // it.
        command
            .env("EPOCHD_CONFIG", "/nowhere.toml")
            .env("TMPDIR", temporary.path());
        let drill = Subprocess::spawn(&mut command)?;
        let has_served =
            |file: &_| fs::read_to_string(file).is_ok_and(|it| it.contains("\"serving\""));
        eventually!(folder::files(temporary.path())?.iter().any(has_served));
        let path = temporary.path().to_string_lossy();
        assert_eq!(procfs::processes_with(&path)?, 3);
        drill.signal(signal)?;
        let ended = drill.output().await?;
        eventually!(procfs::processes_with(&path)? == 0);
        if signal == Signal::TERM {
            ended.exits(1, &[])?;
            ensure!(fs::read_to_string(out.path().join("report.html"))?.contains("interrupted"));
        }
    }
    Ok(())
}
