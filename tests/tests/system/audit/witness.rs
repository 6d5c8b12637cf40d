//! Tests with broken witnesses, and with the real witness litewitness.

use std::fs::{self, File};

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use epoch_tests::cluster::{Cluster, array, text};
use epoch_tests::command_line::{Subprocess, captured, run};
use epoch_tests::ports::Ports;
use epoch_tests::{eventually, wait};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::{export, grow, history, roll_back_all_disks, verify};

async fn status_says(cluster: &Cluster, part: &str) -> Result<()> {
    let says = async || {
        let status = cluster.epochctl(&["status"]).await?.stdout;
        let words: Vec<_> = status.split_whitespace().collect();
        ensure!(words.join(" ").contains(part), "{status}");
        Ok(())
    };
    wait::until(part, says).await
}

async fn listen() -> Result<(String, TcpListener)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    Ok((format!("http://{}", listener.local_addr()?), listener))
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn no_grant_waits_for_a_witness_and_status_names_one_that_answers_garbage() -> Result<()> {
    let ((hanging, silent), (garbled, listener)) = (listen().await?, listen().await?);
    let router = Router::new().route("/add-checkpoint", post(async |_: String| "<html>\n"));
    tokio::spawn(axum::serve(listener, router).into_future());
    let flag = format!("--history-witness={hanging},{garbled}");
    let cluster = &mut Cluster::start_with(&[&flag]).await?;
    let (mut call, _) = wait::bounded("the leader calls", silent.accept()).await??;
    grow(cluster, "s", 5).await?;
    // The leader's call to the witness is still open, so the grants did not wait for that call to
    // end.
    call.readable().await?;
    let mut request = Vec::new();
    ensure!(futures::poll!(Box::pin(call.read_to_end(&mut request))).is_pending());
    ensure!(request.starts_with(b"POST /add-checkpoint"));
    assert_eq!(export(cluster, "a").await?["size"], 6);
    status_says(
        cluster,
        &format!("{garbled}: its answer is not a cosignature"),
    )
    .await?;
    ensure!(array(&history(cluster, "s").await?.json()?, "gaps")?.is_empty());
    // The status reports the hanging witness only after three time-outs, so only long runs check
    // it.
    if std::env::var_os("EPOCHD_LONG").is_some() {
        status_says(cluster, &format!("not cosigned by the witness {hanging}")).await?;
    }
    cluster.unharmed()
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_fork_that_a_witness_reports_is_a_gap_in_the_history() -> Result<()> {
    let (url, listener) = listen().await?;
    let refuse = async |_: String| StatusCode::UNPROCESSABLE_ENTITY;
    let router = Router::new().route("/add-checkpoint", post(refuse));
    tokio::spawn(axum::serve(listener, router).into_future());
    let cluster = &mut Cluster::start_with(&[&format!("--history-witness={url}")]).await?;
    status_says(cluster, "rolled back").await?;
    eventually!(history(cluster, "s").await?.json()?["gaps"][0]["rolled_back"] == true);
    cluster.unharmed()
}

/// Runs litewitness's programs, with an ssh-agent of their own.
struct Litewitness {
    folder: tempfile::TempDir,
}

impl Litewitness {
    fn command(&self, program: &str, line: &str) -> Command {
        let mut command = Command::new(program);
        command.args(line.split(' ')).current_dir(&self.folder);
        command.env("SSH_AUTH_SOCK", self.folder.path().join("litewitness.sock"));
        command
    }

    async fn run(&self, program: &str, line: &str) -> Result<String> {
        let ran = run(&mut self.command(program, line)).await?;
        ran.exits(0, &[]).map(|()| ran.stdout)
    }

    /// Starts the witness. Returns its verifier key and its processes.
    async fn start(&self, address: &str, cluster: &Cluster) -> Result<(String, [Subprocess; 2])> {
        let agent = Subprocess::spawn(captured(
            &mut self.command("ssh-agent", "-D -a litewitness.sock"),
        ))?;
        let made = self.run("ssh-keygen", "-t ed25519 -f key -N ").await?;
        let id = made.split_whitespace().find(|it| it.starts_with("SHA256:"));
        wait::until("the agent listens", async || {
            self.run("ssh-add", "key").await
        })
        .await?;
        let keys = history(cluster, "keys").await?.json()?;
        let origin = text(&keys, "origin")?;
        self.run("witnessctl", &format!("add-log -origin {origin}"))
            .await?;
        for key in array(&keys, "keys")? {
            let line = format!("add-key -origin {origin} -key {}", text(key, "key")?);
            self.run("witnessctl", &line).await?;
        }
        let line = format!(
            "-name w.test -listen {address} -key {}",
            id.context("no key")?
        );
        let (mut command, log) = (
            self.command("litewitness", &line),
            cluster.path().join("witness.log"),
        );
        let server = Subprocess::spawn(command.stderr(File::create(&log)?))?;
        eventually!(fs::read_to_string(&log)?.contains("listening"));
        let log = fs::read_to_string(&log)?;
        let key = log
            .split([' ', '=', '"', '\n'])
            .find(|it| it.starts_with("w.test+"));
        Ok((key.context(log.clone())?.to_owned(), [agent, server]))
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (litewitness): run scripts/test long"]
    async fn litewitness_cosigns_across_a_leader_change_and_refuses_a_fork() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let (witness, ports) = (Litewitness { folder }, Ports::claim()?);
        let address = format!("127.0.0.1:{}", ports.client());
        let flag = format!("--history-witness=http://{address}");
        let cluster = &mut Cluster::start_with(&[&flag]).await?;
        let (key, _processes) = witness.start(&address, cluster).await?;
        let witnessed = async |cluster: &Cluster, files: &str| {
            verify(cluster, &format!("{files} --witness {key}")).await
        };

        grow(cluster, "a", 6).await?;
        export(cluster, "a").await?;
        witnessed(cluster, "a").await?.exits(0, &[])?;
        cluster.replace_leader().await?;
        // Add enough entries that the consistency proof spans two blocks.
        grow(cluster, "b", 300).await?;
        export(cluster, "b --after a").await?;
        witnessed(cluster, "a b").await?.exits(0, &[])?;

        roll_back_all_disks(cluster).await?;
        witnessed(cluster, "a b lost").await?.exits(0, &[])?;
        grow(cluster, "fork", 9).await?;
        export(cluster, "fork --after b").await?;
        status_says(cluster, "rolled back").await?;
        // Without the archive of the lost entries, only the witness shows the fork.
        verify(cluster, "a b fork").await?.exits(0, &[])?;
        witnessed(cluster, "a b fork")
            .await?
            .exits(1, &["has not cosigned"])?;
        cluster.unharmed()
    }
}
