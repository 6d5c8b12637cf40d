//! Runs a throwaway `epoch-gateway` in front of an upstream. This process itself serves the
//! upstream.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use axum::Router;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::launcher::ports::Ports;
use crate::launcher::wait;

/// A gateway process on loopback, with a SQLite ledger in a temporary folder. Dropping it stops the
/// gateway and its upstream.
#[derive(Debug)]
pub struct LocalGateway {
    process: Child,
    ports: Ports,
    folder: TempDir,
    http: reqwest::Client,
    _upstream: AbortOnDropHandle<std::io::Result<()>>,
}

impl LocalGateway {
    /// Builds the command for a gateway of one cluster. The caller adds the routes. The command
    /// inherits no settings, because on an operator's machine they may name a real ledger or
    /// another cluster's credentials.
    pub fn command(program: &Path, endpoints: &str, pin: &impl ToString) -> Command {
        let mut command = Command::new(program);
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"EPOCH") && name != epoch_lab::planted::VARIABLE
            {
                command.env_remove(name);
            }
        }
        command.args(["--endpoints", endpoints, "--pin", &pin.to_string()]);
        command
    }

    /// Serves `upstream`, starts the [`command`](Self::command), and waits until it is ready.
    pub async fn start(mut command: Command, upstream: Router) -> Result<Self> {
        let folder = TempDir::with_prefix("epochd-gateway-")?;
        let ports = Ports::claim()?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        command.arg(format!("--upstream=http://{}", listener.local_addr()?));
        command.arg(format!("--listen=127.0.0.1:{}", ports.client()));
        let ledger = folder.path().join("ledger.db");
        create_ledger(command.get_program(), &ledger).await?;
        command.arg("--ledger").arg(ledger);
        // The gateway gets its own process group, so that Ctrl-C reaches the drill first.
        command
            .env("EPOCHD_DIE_WITH_PARENT", "true")
            .process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::create(folder.path().join("log"))?);
        // This client needs no TLS, and must work on a host that has no CA certificates.
        let http = reqwest::Client::builder().tls_certs_only([]);
        let http = http.no_proxy().timeout(wait::BOUND).build()?;
        let process = command.spawn();
        let serving = axum::serve(listener, upstream).into_future();
        let mut gateway = Self {
            process: process
                .with_context(|| format!("cannot run {}", command.get_program().display()))?,
            ports,
            folder,
            http,
            _upstream: AbortOnDropHandle::new(tokio::spawn(serving)),
        };
        if let Err(error) = gateway.ready().await {
            let log = fs::read_to_string(gateway.folder.path().join("log"))?;
            bail!(
                "{error:#}; its log ends with: {}",
                log.lines().last().unwrap_or_default()
            );
        }
        Ok(gateway)
    }

    async fn ready(&mut self) -> Result<()> {
        let ready_or_exited = async || {
            let exit = self.process.try_wait()?;
            if exit.is_none() {
                let answer = self.http.get(self.url("/.epoch/readyz")).send().await?;
                answer.error_for_status()?;
            }
            Ok(exit)
        };
        match wait::until("the gateway is ready", ready_or_exited).await? {
            Some(status) => bail!("the gateway did not start ({status})"),
            None => Ok(()),
        }
    }

    /// The URL of a path on the gateway.
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.ports.client())
    }

    /// Begins a POST to a path on the gateway.
    pub fn post(&self, path: &str) -> reqwest::RequestBuilder {
        self.http.post(self.url(path))
    }
}

async fn create_ledger(program: &OsStr, ledger: &Path) -> Result<()> {
    let mut init = tokio::process::Command::new(program);
    let ran = init.args(["init", "--ledger"]).arg(ledger).output().await;
    let ran = ran.with_context(|| format!("cannot run {}", program.display()))?;
    let errors = String::from_utf8_lossy(&ran.stderr);
    ensure!(
        ran.status.success(),
        "the gateway did not create its ledger: {}",
        errors.trim()
    );
    Ok(())
}

impl Drop for LocalGateway {
    fn drop(&mut self) {
        if self.process.kill().is_ok() {
            drop(self.process.wait());
        }
    }
}
