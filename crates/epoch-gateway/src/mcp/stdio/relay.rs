//! `epoch-gateway relay`: the worker's end of a wrapper that runs beside the resource.
//!
//! The relay has no ledger. It starts a command that leads to the wrapper, such as `ssh`, and copies
//! messages both ways. Whenever the certificate's file has changed, it first sends the message
//! [`LEND`], and the wrapper then acts as if it had read that file itself.
//!
//! **Invariant:** neither the certificate nor a client's message is sent before the other end has
//! answered as a wrapper. A bare server would run every call without a fence.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, stdin, stdout};
use tokio::process::{ChildStdin, ChildStdout};

use super::child::{command, exit_code};
use super::run_folder::{self, LEASE_VARIABLE, RunFolder};
use crate::json::text_at;
use crate::mcp::message::response_id;
use crate::naming::Block;
use crate::settings::read_text;

/// The method by which a relay hands its certificate, task and step to the wrapper.
pub(super) const LEND: &str = "epochd/lend";

#[derive(clap::Args)]
pub(crate) struct Relay {
    /// The certificate's file, which `epochctl run` keeps up to date.
    #[arg(long, env = "EPOCH_CERT_FILE")]
    certificate_file: PathBuf,
    /// A command that leads to `epoch-gateway stdio`, such as `ssh HOST`.
    #[arg(last = true, required = true)]
    wrapper: Vec<OsString>,
}

impl Relay {
    /// Relays until the command's output ends, and returns the command's exit code.
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let (program, arguments) = self.wrapper.split_first().context("give a command")?;
        let run = RunFolder::find(Some(&self.certificate_file));
        let mut wrapper = command(program, arguments)
            // A wrapper on this host asks `epochctl run` to let its open calls end.
            .envs(run.as_ref().map(|run| (LEASE_VARIABLE, run.lease())))
            .stderr(Stdio::inherit())
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        let mut input = wrapper.stdin.take().context("the command has no input")?;
        let output = wrapper.stdout.take().context("the command has no output")?;
        let mut output = BufReader::new(output);
        greet(&mut input, &mut output).await.with_context(|| {
            let program = program.display();
            format!("{program} does not lead to `epoch-gateway stdio` of this version")
        })?;
        tokio::spawn(async move { forward(input, &self.certificate_file, run).await });
        // Ignore errors: if the client has left, the wrapper still ends its calls.
        drop(tokio::io::copy(&mut output, &mut stdout()).await);
        drop(output);
        exit_code("the command", wrapper.wait().await?)
    }
}

/// The wrapper's response to a request with the method [`LEND`].
pub(super) fn lent(id: &Value) -> String {
    json!({"jsonrpc": "2.0", "id": id, "result": {LEND: true}}).to_string()
}

/// Waits until the other end has answered as a wrapper. What it sends before that goes to the client.
async fn greet(input: &mut ChildStdin, output: &mut BufReader<ChildStdout>) -> Result<()> {
    let request = json!({"jsonrpc": "2.0", "id": LEND, "method": LEND});
    input.write_all(format!("{request}\n").as_bytes()).await?;
    loop {
        let mut line = Vec::new();
        if output.read_until(b'\n', &mut line).await? == 0 {
            bail!("it has ended without an answer");
        }
        if response_id(&line).is_some_and(|id| id == LEND) {
            return match text_at(&line, &format!("result.{LEND}")) {
                Some(_) => Ok(()),
                None => bail!("something else has answered"),
            };
        }
        let mut client = stdout();
        client.write_all(&line).await?;
        client.flush().await?;
    }
}

/// Copies the client's messages until they end, or until `epochctl run` has lost its scope.
async fn forward(
    mut wrapper: ChildStdin,
    certificate_file: &Path,
    run: Option<RunFolder>,
) -> std::io::Result<()> {
    let block = run_folder::block(run.as_ref());
    let mut client = BufReader::new(stdin());
    let mut lent = None;
    loop {
        let mut line = Vec::new();
        let is_end = client.read_until(b'\n', &mut line).await? == 0;
        if is_end || run.as_ref().is_some_and(RunFolder::is_lost) {
            return Ok(());
        }
        // If the file cannot be read, lend an empty text. The wrapper then refuses reads too.
        let certificate = read_text(certificate_file).unwrap_or_default();
        if lent.as_ref() != Some(&certificate) {
            let message = lending(&certificate, &block);
            wrapper.write_all(message.as_bytes()).await?;
            lent = Some(certificate);
        }
        wrapper.write_all(&line).await?;
    }
}

fn lending(certificate: &str, block: &Block) -> String {
    let meta = json!({
        "epochd/certificate": certificate,
        "epochd/step": block.step,
        "epochd/task": block.task,
    });
    let message = json!({"jsonrpc": "2.0", "method": LEND, "params": {"_meta": meta}});
    format!("{message}\n")
}
