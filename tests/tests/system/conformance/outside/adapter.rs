//! The adapter that git and object stores share. It runs one `epochctl` process for each request,
//! and reads the answer from that process.

use std::fs;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::pin::pin;

use anyhow::{Context as _, Result, bail};
use epoch_core::{PayloadDigest, Reason, Scope, SignedBundle};
use epoch_guard::conformance::{
    Answer, Change, Failure, KeptRefusal, Pause, Request, Resource, State, Suite, Write,
};
use epoch_tests::command_line::{Arguments, ProcessOutput, Subprocess, captured, epochctl};
use epoch_tests::ports::Ports;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::runtime::Runtime;
use uuid::Uuid;

use super::pauses::Pauses;

/// Makes commands that trust the suite's root, and have no cluster to call.
pub(super) struct Epochctl {
    pin: String,
    bug: Option<&'static str>,
    unused: Ports,
    folder: TempDir,
}

impl Epochctl {
    pub(super) fn new(suite: &Suite, bug: Option<&'static str>) -> Result<Self> {
        let this = Self {
            pin: suite.pin().to_string(),
            bug,
            unused: Ports::claim()?,
            folder: TempDir::new()?,
        };
        this.adopt(suite.bundle())?;
        Ok(this)
    }

    fn bundle_file(&self) -> PathBuf {
        self.folder.path().join("bundles.json")
    }

    fn adopt(&self, bundle: &SignedBundle) -> Result<()> {
        let chain = json!({"bundles": [bundle.to_text()]});
        Ok(fs::write(self.bundle_file(), chain.to_string())?)
    }

    /// The newest bundle's text.
    pub(super) fn bundle(&self) -> Result<String> {
        let mut chain: Value = serde_json::from_slice(&fs::read(self.bundle_file())?)?;
        Ok(serde_json::from_value(chain["bundles"][0].take())?)
    }

    /// A path for a temporary file or folder.
    pub(super) fn new_path(&self) -> PathBuf {
        self.folder.path().join(Uuid::new_v4().to_string())
    }

    pub(super) fn new_file(&self, content: &str) -> Result<PathBuf> {
        let path = self.new_path();
        fs::write(&path, content)?;
        Ok(path)
    }

    /// The variable that plants the bug, if there is one.
    pub(super) fn planted(&self) -> Option<(&'static str, &'static str)> {
        self.bug.map(|bug| (epoch_lab::planted::VARIABLE, bug))
    }

    pub(super) fn command(&self, args: impl Arguments) -> Result<Command> {
        let mut command = epochctl(&format!("127.0.0.1:{}", self.unused.client()), args.words())?;
        command.envs(self.planted());
        Ok(command)
    }

    pub(super) fn trusting(&self, args: impl Arguments) -> Result<Command> {
        let mut command = self.command(args)?;
        command
            .args(["--pin", &self.pin, "--bundle"])
            .arg(self.bundle_file());
        Ok(command)
    }

    /// A subcommand with the request's flags.
    pub(super) fn sending(&self, subcommand: &str, request: &Request) -> Result<Command> {
        let mut command = self.trusting(format!("-o json {subcommand}"))?;
        command.args(["--scope", request.scope.as_str()]);
        if let Some(certificate) = &request.certificate {
            let file = self.new_file(certificate)?;
            command.arg(format!("--certificate=@{}", file.display()));
        }
        if let Some(write) = &request.write {
            command.args(write.intent_id.iter().map(|id| format!("--intent={id}")));
            command.args(
                write
                    .expected_revision
                    .map(|it| format!("--expected-revision={it}")),
            );
        }
        Ok(command)
    }
}

/// Derives a name for a ref, key or folder. The name depends only on the text.
pub(super) fn name_of(text: &str) -> String {
    let digest = PayloadDigest::of(text.as_bytes()).0;
    digest[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<String>()
}

/// The branch or key of a write's entry. A retry has the same name, and only its content can
/// differ.
pub(super) fn entry_name(write: &Write) -> String {
    let unique = || Uuid::new_v4().to_string();
    write.intent_id.as_deref().map_or_else(unique, name_of)
}

/// What differs between git and object stores.
pub(super) trait Store: Sync {
    /// Part of the error that [`Change::AppendAndFail`] provokes.
    const FAILURE: &str;

    /// The command for a request, and the points at which it will pause.
    async fn prepare(&self, request: &Request) -> Result<(Command, Pauses)>;

    async fn read(&self, scope: &Scope) -> Result<State>;

    /// Runs after each answer.
    async fn answered(&self, _: &Request, _: &Answer) -> Result<()> {
        Ok(())
    }

    /// See [`Resource::bypass`].
    async fn bypass(&self, _: &Scope, _way: usize, _other: &Request) -> Result<Option<String>> {
        Ok(None)
    }
}

pub(super) struct Adapter<'a, S> {
    runtime: &'a Runtime,
    epochctl: &'a Epochctl,
    store: S,
}

impl<'a, S: Store> Adapter<'a, S> {
    pub(super) fn new(runtime: &'a Runtime, epochctl: &'a Epochctl, store: S) -> Self {
        Self {
            runtime,
            epochctl,
            store,
        }
    }

    /// Runs a request, and calls `paused` at each pause point. If `paused` returns `Break`, kills
    /// the process group and returns `None`.
    async fn run(
        &self,
        request: &Request,
        mut paused: impl FnMut() -> ControlFlow<()>,
    ) -> Result<Option<Answer>> {
        let (mut command, mut pauses) = self.store.prepare(request).await?;
        let process = Subprocess::spawn(captured(&mut command).process_group(0))?;
        let group = Pid::from_raw(process.id()?.cast_signed()).context("process id 0")?;
        let kill = || kill_process_group(group, Signal::KILL);
        let mut output = pin!(process.output());
        let ended = loop {
            tokio::select! {
                output = &mut output => break output,
                next = pauses.next(group) => if let Err(error) = next {
                    break Err(error);
                },
            }
            if paused().is_break() {
                kill()?;
                output.await?;
                pauses.finish().await?;
                return Ok(None);
            }
        };
        let output = ended.inspect_err(|_| _ = kill())?;
        let answer = self.answer(request, &output).await;
        let answer = answer.with_context(|| format!("{output:?}"))?;
        self.store.answered(request, &answer).await?;
        Ok(Some(answer))
    }

    async fn answer(&self, request: &Request, output: &ProcessOutput) -> Result<Answer> {
        if output.code != Some(0) {
            return Self::refusal(request, &output.stderr);
        }
        let json = output.json()?;
        let Some(write) = &request.write else {
            let raised = json["raised"].as_bool().context("no `raised`")?;
            return Ok(Answer::Advanced { raised });
        };
        let revision = json["revision"].as_u64().context("no `revision`")?;
        let replayed = json["replayed"].as_bool().context("no `replayed`")?;
        let mut outcome = write.outcome.clone();
        if replayed {
            // These guards store only the revision, so rebuild the outcome that the suite expects:
            // a prefix and the entry.
            let entries = self.store.read(&request.scope).await?.entries;
            let found = (1..).zip(entries).find(|(at, _)| *at == revision);
            let (_, entry) = found.context("no entry has the replayed revision")?;
            outcome = [b"\0\xff", entry.as_bytes()].concat();
        }
        Ok(Answer::Admitted {
            revision,
            outcome,
            replayed,
        })
    }

    /// Reads the answer from a failed command's stderr. A conflict is never a valid answer, because
    /// `epochctl` must retry by itself.
    fn refusal(request: &Request, stderr: &str) -> Result<Answer> {
        let change = request.write.as_ref().map(|write| write.change);
        if change == Some(Change::AppendAndFail) && stderr.contains(S::FAILURE) {
            return Ok(Answer::Failed);
        }
        let line = stderr.lines().rfind(|line| !line.starts_with("strace: "));
        let line = line.context("no error")?;
        let error: Value = serde_json::from_str(line)?;
        match error["reason"].as_str().and_then(Reason::parse) {
            Some(
                reason @ (Reason::CertificateInvalid
                | Reason::EpochSuperseded
                | Reason::EpochForked
                | Reason::IncarnationVoid
                | Reason::IntentReused
                | Reason::RevisionMismatch),
            ) => Ok(Answer::Refused {
                reason,
                intent_recorded: line.contains("this intent took effect before"),
            }),
            _ => bail!("the error is no refusal of a guard"),
        }
    }
}

impl<S: Store> Resource for Adapter<'_, S> {
    fn adopt(&self, bundle: &SignedBundle) -> Result<(), Failure> {
        Ok(self.epochctl.adopt(bundle)?)
    }

    fn send(&self, request: &Request, pause: Pause) -> Result<Answer, Failure> {
        let running = self.run(request, || {
            pause();
            ControlFlow::Continue(())
        });
        Ok(self.runtime.block_on(running)?.ok_or("killed")?)
    }

    fn crash(&self, request: &Request, step: usize) -> Result<bool, Failure> {
        let mut earlier = 0..step;
        let running = self.run(request, || match earlier.next() {
            Some(_) => ControlFlow::Continue(()),
            None => ControlFlow::Break(()),
        });
        Ok(self.runtime.block_on(running)?.is_none())
    }

    /// Always 0, because no request blocks: each try to take a folder's lock is a separate step.
    fn waiting(&self) -> Result<usize, Failure> {
        Ok(0)
    }

    fn read(&self, scope: &Scope) -> Result<State, Failure> {
        Ok(self.runtime.block_on(self.store.read(scope))?)
    }

    fn refusals(&self, _: &Scope) -> Result<Vec<KeptRefusal>, Failure> {
        Err("these guards record no refusals".into())
    }

    fn bypass(
        &self,
        scope: &Scope,
        way: usize,
        other: &Request,
    ) -> Result<Option<String>, Failure> {
        Ok(self
            .runtime
            .block_on(self.store.bypass(scope, way, other))?)
    }
}
