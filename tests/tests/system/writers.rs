//! The helpers that the tests of git and of object stores share. They provide holders that write
//! through `epochctl`.

pub(crate) mod checks;
pub(crate) mod paused;
pub(crate) mod pruning;
pub(crate) mod story;

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use anyhow::Result;
use epoch_guard::document::stored_name;
use epoch_tests::cluster::{number, text};
use epoch_tests::command_line::{Arguments, ProcessOutput, run};
use epoch_tests::shell::Shell;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::process::Command;

use self::paused::Paused;

pub(crate) const SCOPE: &str = "job";

/// A git server or an object store. It stores one value, which the holders of [`SCOPE`] overwrite.
pub(crate) trait Site {
    /// Where a write can be paused.
    type Point: Debug + Copy;
    /// The write has read the fence, and has changed nothing.
    const FENCE_READ: Self::Point;
    /// The write has taken effect, and has no answer yet.
    const LANDED: Self::Point;

    /// Prepares a write on top of the current value. The same text gives the same payload.
    async fn write(&self, writer: &Writer<'_>, text: &str) -> Result<Command>;
    fn advance(&self, writer: &Writer<'_>) -> Result<Command>;
    async fn read(&self) -> Result<String>;
    async fn pause(&self, write: Command, point: Self::Point) -> Result<Paused>;

    /// Makes a write that must succeed, and returns its revision.
    async fn writes(&self, writer: &Writer<'_>, text: &str) -> Result<u64> {
        let output = succeeds(&mut self.write(writer, text).await?).await?;
        number(&output.json()?, "revision")
    }
}

/// A grant's holder, which may have been replaced since.
pub(crate) struct Writer<'a> {
    shell: &'a Shell,
    pub(crate) holder: &'a str,
    scope: &'a str,
    pub(crate) epoch: u64,
    pub(crate) certificate: String,
    file: NamedTempFile,
}

impl<'a> Writer<'a> {
    /// Takes [`SCOPE`] from its holder, if it has one.
    pub(crate) async fn next(shell: &'a Shell, holder: &'a str) -> Result<Self> {
        Self::take(shell, holder, SCOPE, "10m").await
    }

    pub(crate) async fn take(
        shell: &'a Shell,
        holder: &'a str,
        scope: &'a str,
        ttl: &str,
    ) -> Result<Self> {
        let client = shell.http()?;
        let state = client.scope(scope).await?;
        if state["held"] == true {
            let revoke = json!({"scope": scope, "epoch": state["epoch"]});
            client.post("/v1/revoke", &revoke).await?.ok()?;
        }
        let session = client.open(holder, ttl).await?;
        let grant = client.acquire(scope, &session, 1).await?.ok()?;
        let (epoch, certificate) = (
            number(&grant, "epoch")?,
            text(&grant, "certificate")?.to_owned(),
        );
        let file = NamedTempFile::new()?;
        fs::write(&file, &certificate)?;
        Ok(Self {
            shell,
            holder,
            scope,
            epoch,
            certificate,
            file,
        })
    }

    /// `epochctl` with this scope and certificate. It prints JSON.
    pub(crate) fn command(&self, args: impl Arguments) -> Result<Command> {
        let mut command = self.shell.command(args)?;
        command.env("EPOCH_CERT_FILE", self.file.path());
        command.envs([("EPOCH_SCOPE", self.scope), ("EPOCHCTL_OUTPUT", "json")]);
        Ok(command)
    }
}

/// The name of the fence ref and the folder of [`SCOPE`].
pub(crate) fn stored_scope() -> Result<String> {
    Ok(stored_name(&SCOPE.parse()?))
}

pub(crate) async fn succeeds(command: &mut Command) -> Result<ProcessOutput> {
    let output = run(command).await?;
    output.exits(0, &[]).map(|()| output)
}

pub(crate) fn is_superseded(output: &ProcessOutput) -> Result<()> {
    output.exits(4, &["EPOCH_SUPERSEDED"])
}

/// Appends the command `inner` to the arguments of `outer`. Also copies the working folder and the
/// environment variables of `inner` to `outer`.
pub(crate) fn wrapped(mut outer: Command, inner: &Command) -> Command {
    let inner = inner.as_std();
    outer.arg(inner.get_program()).args(inner.get_args());
    outer.envs(inner.get_envs().filter_map(|(name, it)| Some((name, it?))));
    outer.current_dir(inner.get_current_dir().unwrap_or(Path::new(".")));
    outer
}
