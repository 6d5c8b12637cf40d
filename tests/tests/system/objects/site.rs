//! A folder or a bucket as a test site. The stored value is the object [`KEY`].

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::epochctl;
use epoch_tests::ports::Ports;
use epoch_tests::s3::{BUCKET, Exchange, S3Proxy, S3Server};
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::Signal;
use tempfile::{NamedTempFile, TempDir};
use tokio::process::Command;

use crate::writers::paused::{Hold, Paused};
use crate::writers::pruning::PrunedSite;
use crate::writers::{SCOPE, Site, Writer, stored_scope, succeeds, wrapped};

pub(super) const KEY: &str = "manifest";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectPoint {
    /// The write has uploaded the content, read the pointer and decided.
    Decided,
    /// In a folder, the write holds the lock, has compared the pointer, and is entering `rename`.
    BeforeRename,
    Swapped,
    /// A prune is about to remove the pointer.
    BeforeRemoval,
}

pub(super) struct ObjectSite {
    url: String,
    server: Option<S3Server>,
    /// The temporary folder. It contains the store under the name `store`, and the files that the
    /// tests upload.
    pub(super) folder: TempDir,
    /// The endpoint that read-only commands are given. Nothing listens there.
    no_cluster: Ports,
}

impl ObjectSite {
    pub(super) fn folder() -> Result<Self> {
        let (folder, no_cluster) = (TempDir::new()?, Ports::claim()?);
        fs::create_dir(folder.path().join("store"))?;
        let url = format!("file://{}/store", folder.path().display());
        Ok(Self {
            url,
            server: None,
            folder,
            no_cluster,
        })
    }

    pub(super) fn bucket(server: S3Server) -> Result<Self> {
        Ok(Self {
            url: format!("s3://{BUCKET}/store"),
            server: Some(server),
            ..Self::folder()?
        })
    }

    /// A path within the folder of [`SCOPE`].
    pub(super) fn path(&self, name: &str) -> Result<PathBuf> {
        Ok(self
            .folder
            .path()
            .join("store")
            .join(stored_scope()?)
            .join(name))
    }

    /// Builds an `epochctl object` command. The store's URL is inserted after the first word of
    /// `args`.
    pub(super) fn command(&self, writer: &Writer<'_>, args: &str) -> Result<Command> {
        Ok(self.completed(writer.command("object")?, args))
    }

    /// Like [`command`](Self::command), but without a grant or a cluster.
    pub(super) fn reader(&self, args: &str) -> Result<Command> {
        let endpoint = format!("127.0.0.1:{}", self.no_cluster.client());
        Ok(self.completed(epochctl(&endpoint, ["-o", "json", "object"])?, args))
    }

    fn completed(&self, mut command: Command, args: &str) -> Command {
        let mut words = args.split_whitespace();
        command.args(words.next()).arg(&self.url).args(words);
        command.envs(self.server.iter().flat_map(S3Server::env));
        command.current_dir(&self.folder);
        command
    }

    /// Sends the write through a proxy, which holds its first request to change the pointer.
    pub(super) async fn intercept(&self, write: &mut Command) -> Result<S3Proxy> {
        let mut is_first = true;
        let hold = move |it: &Exchange| {
            matches!(&*it.method, "PUT" | "DELETE")
                && it.target.ends_with("/pointer.json")
                && std::mem::take(&mut is_first)
        };
        self.behind_proxy(write, hold).await
    }

    /// Sends the write through a proxy, which holds the requests that `hold` picks.
    pub(super) async fn behind_proxy(
        &self,
        write: &mut Command,
        hold: impl FnMut(&Exchange) -> bool + Send + 'static,
    ) -> Result<S3Proxy> {
        let proxy = self.server.as_ref().context("no S3")?.proxy(hold).await?;
        write.envs(proxy.env());
        Ok(proxy)
    }
}

impl PrunedSite for ObjectSite {
    fn operate(&self, shell: &Shell, args: &str) -> Result<Command> {
        Ok(self.completed(shell.command("-o json object")?, args))
    }
}

impl Site for ObjectSite {
    type Point = ObjectPoint;
    const FENCE_READ: ObjectPoint = ObjectPoint::Decided;
    const LANDED: ObjectPoint = ObjectPoint::Swapped;

    async fn write(&self, writer: &Writer<'_>, text: &str) -> Result<Command> {
        fs::write(self.folder.path().join(text), text)?;
        self.command(writer, &format!("put {KEY} {text}"))
    }

    fn advance(&self, writer: &Writer<'_>) -> Result<Command> {
        self.command(writer, "advance")
    }

    async fn read(&self) -> Result<String> {
        let mut get = self.reader(&format!("get {KEY} --scope {SCOPE}"))?;
        Ok(succeeds(&mut get).await?.stdout)
    }

    async fn pause(&self, mut write: Command, point: ObjectPoint) -> Result<Paused> {
        if self.server.is_none() {
            return pause_in_a_folder(&write, point).await;
        }
        let mut proxy = self.intercept(&mut write).await?;
        let reached = async move |_| {
            let mut exchange = proxy.held().await?;
            if point == ObjectPoint::Swapped {
                exchange.forward().await?;
            }
            Ok(Hold::Request(Box::new(exchange), proxy))
        };
        Paused::start(write, reached).await
    }
}

/// Pauses a write in a folder: strace delays one system call until strace is killed. With -D, the
/// write is still this process's child.
async fn pause_in_a_folder(write: &Command, point: ObjectPoint) -> Result<Paused> {
    let (call, delay, mark) = match point {
        ObjectPoint::Decided => ("flock", "enter", "flock("),
        ObjectPoint::BeforeRename => ("/^rename", "enter", "pointer.json"),
        ObjectPoint::BeforeRemoval => ("/^unlink", "enter", "pointer.json"),
        ObjectPoint::Swapped => ("/^rename", "exit", "= 0"),
    };
    let (trace, mut strace) = (NamedTempFile::new()?, Command::new("strace"));
    strace.args(["-D", "-f", "-o"]).arg(trace.path());
    strace.args([
        format!("--trace={call}"),
        format!("--inject={call}:delay_{delay}=600s"),
    ]);
    let reached = async |id| {
        let is_delayed = async || {
            ensure!(fs::read_to_string(&trace)?.contains(mark));
            let status = fs::read_to_string(format!("/proc/{id}/status"))?;
            let tracer = status
                .lines()
                .find_map(|it| it.strip_prefix("TracerPid:\t"));
            Ok(Hold::Process(
                tracer.context("no tracer")?.parse()?,
                Signal::KILL,
            ))
        };
        wait::until("strace delays the write", is_delayed).await
    };
    Paused::start(wrapped(strace, write), reached).await
}
