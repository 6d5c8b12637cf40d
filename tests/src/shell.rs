//! A cluster, and `epochctl` pointed at it.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::binaries::binary;
use crate::cluster::{Cluster, number, text};
use crate::command_line::{Arguments, ProcessOutput, Subprocess, captured, run};
use crate::json_client::JsonClient;
use crate::wait;

/// A cluster, and `epochctl` pointed at it. Commands run in the cluster's folder.
#[derive(Debug)]
pub struct Shell {
    /// The cluster.
    pub cluster: Cluster,
}

impl Shell {
    /// Starts a cluster of `count` nodes.
    ///
    /// # Errors
    /// A node does not become ready.
    pub async fn with_nodes(count: u16) -> Result<Self> {
        Self::start(Cluster::init_nodes(count, &[])?).await
    }

    /// Starts all nodes of a bootstrapped cluster.
    ///
    /// # Errors
    /// A node does not become ready.
    pub async fn start(cluster: Cluster) -> Result<Self> {
        cluster.started().await.map(|cluster| Self { cluster })
    }

    /// The JSON client of node 1.
    ///
    /// # Errors
    /// That node was removed.
    pub fn http(&self) -> Result<JsonClient> {
        self.cluster.client(1).cloned()
    }

    /// An `epochctl` command whose output is captured.
    ///
    /// # Errors
    /// The binary is missing.
    pub fn command(&self, args: impl Arguments) -> Result<Command> {
        self.command_under(None, args)
    }

    /// Like [`command`](Self::command), with a signal option for `env`, such as
    /// `--ignore-signal=HUP,INT`.
    ///
    /// # Errors
    /// The binary is missing.
    pub fn command_under(&self, signals: Option<&str>, args: impl Arguments) -> Result<Command> {
        let mut command = Command::new("env");
        // Reset these signals to their defaults, because the tests may have been started with them
        // ignored, as by `nohup`.
        captured(&mut command)
            .arg("--default-signal=HUP,INT,QUIT")
            .args(signals)
            .arg(std::path::absolute(binary("epochctl")?)?)
            .args(args.words())
            .env("EPOCHCTL_ENDPOINTS", self.cluster.endpoints())
            .env_remove("EPOCHCTL_OUTPUT")
            .current_dir(self.cluster.path());
        Ok(command)
    }

    /// Starts a command in the background.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn spawn(&self, args: impl Arguments) -> Result<Subprocess> {
        Subprocess::spawn(&mut self.command(args)?)
    }

    /// Runs a command to its end.
    ///
    /// # Errors
    /// The command cannot be started, or does not end.
    pub async fn run(&self, args: impl Arguments) -> Result<ProcessOutput> {
        run(&mut self.command(args)?).await
    }

    async fn run_as_json(&self, args: &[&str]) -> Result<ProcessOutput> {
        run(self.command(["-o", "json"])?.args(args)).await
    }

    /// Runs a command that must succeed, and returns its result as JSON.
    ///
    /// # Errors
    /// The command fails, or prints more than one line.
    pub async fn json(&self, args: impl Arguments) -> Result<Value> {
        let args = args.words();
        let output = self.run_as_json(&args).await?;
        ensure!(
            output.code == Some(0) && output.stdout.lines().count() == 1,
            "{args:?}: {output:?}"
        );
        output.json()
    }

    /// Runs a command that must succeed, and returns its result as people read it.
    ///
    /// # Errors
    /// The command fails.
    pub async fn table(&self, args: impl Arguments) -> Result<String> {
        let output = self.run(args).await?;
        output.exits(0, &[]).map(|()| output.stdout)
    }

    /// Runs a command that must fail with this exit code and reason, and leave stdout empty.
    ///
    /// # Errors
    /// The command ends in any other way.
    pub async fn fails(&self, args: impl Arguments, code: i32, reason: &str) -> Result<()> {
        let args = args.words();
        let output = self.run_as_json(&args).await?;
        let last_line = output.stderr.lines().last().unwrap_or_default();
        let problem: Value = serde_json::from_str(last_line).unwrap_or_default();
        let is_refused = problem["reason"] == reason && problem["message"].is_string();
        ensure!(
            output.code == Some(code) && output.stdout.is_empty() && is_refused,
            "{args:?}: expected {code} and {reason}: {output:?}"
        );
        Ok(())
    }

    /// Opens a session that outlives the test, and returns its id.
    ///
    /// # Errors
    /// The open is refused.
    pub async fn session(&self, holder: &str) -> Result<String> {
        let open = ["session", "open", "--holder", holder, "--ttl", "10m"];
        Ok(text(&self.json(open).await?, "session_id")?.to_owned())
    }

    /// Acquires a scope. Returns the flags that name the grant: `--session ID --epoch N`.
    ///
    /// # Errors
    /// The acquire is refused.
    pub async fn acquire(&self, scope: &str, session: &str) -> Result<String> {
        let grant = self.json(["acquire", scope, "--session", session]).await?;
        let epoch = number(&grant, "epoch")?;
        Ok(format!("--session {session} --epoch {epoch}"))
    }

    /// Waits until a field of a scope's state has a value, and returns that state.
    ///
    /// # Errors
    /// The wait takes longer than [`wait::BOUND`].
    pub async fn until(&self, scope: &str, field: &str, value: impl Into<Value>) -> Result<Value> {
        let client = self.http()?;
        let value = value.into();
        wait::until(&format!("{field} of {scope} is {value}"), async || {
            let state = client.scope(scope).await?;
            let found = (state[field] == value).then(|| state.clone());
            found.with_context(|| format!("it is {state}"))
        })
        .await
    }
}
