//! A running HTTP gateway, and requests to it.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, bail};
use epoch_tests::cluster::text;
use epoch_tests::grants::JsonGrant;
use epoch_tests::{agent, wait};
use reqwest::{Client, ClientBuilder, RequestBuilder};
use rustix::process::Signal;
use serde_json::Value;
use tokio::process::{Child, Command};

/// A gateway process. Dropping this value kills the process.
pub(super) struct Gateway {
    pub(super) address: String,
    pub(super) process: Child,
    command: Command,
    log: PathBuf,
    http: Client,
}

/// A client that follows no redirect, and trusts no CA yet.
pub(super) fn http() -> ClientBuilder {
    let http = Client::builder().no_proxy().tls_certs_only([]);
    http.redirect(reqwest::redirect::Policy::none())
        .timeout(wait::BOUND)
}

impl Gateway {
    pub(super) async fn start(mut command: Command, log: PathBuf) -> Result<Self> {
        command.stdin(Stdio::null()).stderr(fs::File::create(&log)?);
        let mut gateway = Self {
            address: String::new(),
            process: command.spawn()?,
            command,
            log,
            http: http().build()?,
        };
        gateway.listening(0).await?;
        Ok(gateway)
    }

    /// Kills the process with SIGKILL, if it runs, and starts another.
    pub(super) async fn restart(&mut self) -> Result<()> {
        if self.process.try_wait()?.is_none() {
            self.process.kill().await?;
        }
        let logged = self.log()?.len();
        self.process = self.command.spawn()?;
        self.http = http().build()?;
        self.listening(logged).await
    }

    async fn listening(&mut self, log_offset: usize) -> Result<()> {
        let line = wait::until("the gateway listens", async || {
            if self.process.try_wait()?.is_some() {
                return Ok(None);
            }
            let log = self.log()?.split_off(log_offset);
            let line = log
                .lines()
                .find(|it| it.contains("the gateway is listening"));
            Ok(Some(line.with_context(|| log.clone())?.parse::<Value>()?))
        });
        let Some(line) = line.await? else {
            bail!("the gateway has exited: {}", self.log()?);
        };
        self.address = text(&line, "address")?.to_owned();
        Ok(())
    }

    pub(super) fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.log)?)
    }

    pub(super) fn pid(&self) -> Result<u32> {
        self.process.id().context("the gateway has exited")
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        agent::signal(&self.process, signal)
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    pub(super) fn get(&self, path: &str) -> RequestBuilder {
        self.http.get(self.url(path))
    }

    pub(super) fn post(&self, path: &str) -> RequestBuilder {
        self.http.post(self.url(path))
    }

    pub(super) fn post_as(&self, grant: &JsonGrant, path: &str) -> RequestBuilder {
        self.post(path)
            .header("epoch-certificate", &grant.certificate)
    }

    /// Returns a write whose path is the grant's scope, and whose payload differs from intent to
    /// intent.
    pub(super) fn write(&self, grant: &JsonGrant, intent: &str) -> RequestBuilder {
        let request = self.post_as(grant, &grant.scope).body(intent.to_owned());
        request.header("idempotency-key", intent)
    }

    pub(super) fn barrier(&self, grant: &JsonGrant) -> RequestBuilder {
        self.post_as(grant, ".epoch/barrier")
    }
}
