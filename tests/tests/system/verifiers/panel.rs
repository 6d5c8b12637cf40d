//! The three verifiers, and a journal of their answers.
//!
//! Python and TypeScript run as programs. Each reads a line `{token, scope, signatures}`, and writes
//! `accepted INCARNATION EPOCH HOLDER` or `STATUS REASON`.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Grant, TrustFollower, TrustSettings};
use epoch_core::{KeyId, Scope};
use epoch_proto::http_status;
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::Cluster;
use epoch_tests::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;

use super::answers::{ACCEPTED, Answers, Course};
use super::workers::SIGNATURES;
use crate::python::Python;
use crate::typescript;

const LANGUAGES: [&str; 3] = ["Rust", "Python", "TypeScript"];
const PYTHON_PROGRAM: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../crates/epoch-python/tests/programs/verifies_lines.py"
);

/// A certificate to verify.
pub(super) struct Sample {
    /// The name of the certificates that must all get the same answer.
    group: &'static str,
    /// How many signatures the certificate has, and the verifier demands.
    signatures: u32,
    token: Arc<str>,
    scope: Scope,
    /// The line of a verifier that accepts the certificate.
    pub(super) acceptance: String,
}

impl Sample {
    pub(super) fn of(grant: &Grant, group: &'static str, signatures: u32) -> Self {
        let (incarnation, epoch, holder) = (grant.incarnation(), grant.epoch(), grant.holder());
        Self {
            group,
            signatures,
            token: grant.certificate(),
            scope: grant.scope().clone(),
            acceptance: format!("{ACCEPTED} {incarnation} {epoch} {holder}"),
        }
    }
}

/// A handle of the verifiers. They verify one certificate at a time, so that the journal has the
/// order in which they decided.
#[derive(Clone)]
pub(super) struct Panel(Arc<Mutex<Verifiers>>);

struct Verifiers {
    /// Rust's verifier for each number of signatures.
    rust: BTreeMap<u32, TrustFollower>,
    python: Program,
    typescript: Program,
    kept: Vec<Arc<Sample>>,
    /// The kept certificate whose turn is next.
    turn: usize,
    /// The answers for each group and number of signatures, in the order of [`LANGUAGES`].
    journal: BTreeMap<(&'static str, u32), [Answers; 3]>,
    _folders: (Python, TempDir),
}

impl Panel {
    pub(super) async fn start(cluster: &Cluster) -> Result<Self> {
        let mut rust = BTreeMap::new();
        for signatures in SIGNATURES {
            let settings = TrustSettings {
                signatures: signatures.try_into()?,
                ..TrustSettings::default()
            };
            let follower =
                TrustFollower::start(cluster.library_client()?, cluster.pin()?.into(), settings);
            rust.insert(signatures, follower.await?);
        }
        let mut python = Python::without_cluster()?;
        let folder = tempfile::tempdir()?;
        let mut node = typescript::program(folder.path(), "verifies-lines").await?;
        Ok(Self(Arc::new(Mutex::new(Verifiers {
            rust,
            python: Program::start(python.command.arg(PYTHON_PROGRAM), cluster)?,
            typescript: Program::start(&mut node, cluster)?,
            kept: Vec::new(),
            turn: 0,
            journal: BTreeMap::new(),
            _folders: (python, folder),
        }))))
    }

    /// Verifies a fresh certificate, and then one of the kept ones.
    pub(super) async fn verify(&self, sample: &Sample) -> Result<()> {
        let mut verifiers = self.0.lock().await;
        verifiers.verify(sample).await?;
        verifiers.turn = (verifiers.turn + 1) % verifiers.kept.len().max(1);
        match verifiers.kept.get(verifiers.turn).cloned() {
            Some(kept) => verifiers.verify(&kept).await,
            None => Ok(()),
        }
    }

    /// Returns the verifiers' lines for a certificate, and keeps them out of the journal.
    pub(super) async fn ask(&self, sample: &Sample) -> Result<[String; 3]> {
        self.0.lock().await.lines(sample).await
    }

    /// Stops the verifiers that run as programs.
    pub(super) async fn freeze(&self) -> Result<()> {
        self.signal(Signal::STOP).await
    }

    pub(super) async fn thaw(&self) -> Result<()> {
        self.signal(Signal::CONT).await
    }

    async fn signal(&self, signal: Signal) -> Result<()> {
        let verifiers = self.0.lock().await;
        for program in [&verifiers.python, &verifiers.typescript] {
            let id = program.process.id().context("a verifier has ended")?;
            kill_process(Pid::from_raw(id.try_into()?).context("no id")?, signal)?;
        }
        Ok(())
    }

    /// Adds a certificate to the kept ones. Returns the key of its first signature.
    pub(super) async fn keep(&self, sample: Sample) -> Result<KeyId> {
        let mut verifiers = self.0.lock().await;
        verifiers.verify(&sample).await?;
        let follower = &verifiers.rust[&sample.signatures];
        let key = follower.verify(&sample.token, unix_ms()).await?.key();
        verifiers.kept.push(Arc::new(sample));
        Ok(key)
    }

    /// Succeeds if every verifier has refused the group's last certificate of each kind.
    pub(super) async fn refuses(&self, group: &'static str) -> Result<()> {
        let verifiers = self.0.lock().await;
        for signatures in SIGNATURES {
            let answers = verifiers.answers(group, signatures)?;
            let accepts = |answers: &Answers| answers.last() == Some(ACCEPTED);
            ensure!(!answers.iter().any(accepts), "{group}: {answers:?}");
        }
        Ok(())
    }

    /// Prints all answers so far, and checks the course of each of these groups.
    pub(super) async fn check(&self, step: &str, courses: &[(&'static str, Course)]) -> Result<()> {
        let verifiers = self.0.lock().await;
        println!("After {step}:");
        for ((group, signatures), answers) in &verifiers.journal {
            for (language, answers) in LANGUAGES.iter().zip(answers) {
                println!("  {group:24} signed by {signatures}  {language:10} {answers}");
            }
        }
        for &(group, course) in courses {
            for signatures in SIGNATURES {
                let answers = verifiers.answers(group, signatures)?;
                for (language, answers) in LANGUAGES.iter().zip(answers) {
                    ensure!(
                        answers.follow(course),
                        "after {step}, {language} has not {course:?} {group:?}: {answers:?}"
                    );
                }
            }
        }
        Ok(())
    }
}

impl Verifiers {
    async fn lines(&mut self, sample: &Sample) -> Result<[String; 3]> {
        let lines = tokio::try_join!(
            verify_in_rust(&self.rust[&sample.signatures], sample),
            self.python.verify(sample),
            self.typescript.verify(sample),
        )?;
        Ok(lines.into())
    }

    async fn verify(&mut self, sample: &Sample) -> Result<()> {
        let lines = self.lines(sample).await?;
        let key = (sample.group, sample.signatures);
        let answers = self.journal.entry(key).or_default();
        for (answers, line) in answers.iter_mut().zip(lines) {
            let is_accepted = line.starts_with(ACCEPTED);
            let expected = &sample.acceptance;
            ensure!(!is_accepted || line == *expected, "{line}, not {expected}");
            answers.push(if is_accepted {
                ACCEPTED.to_owned()
            } else {
                line
            });
        }
        Ok(())
    }

    fn answers(&self, group: &'static str, signatures: u32) -> Result<&[Answers; 3]> {
        let answers = self.journal.get(&(group, signatures));
        answers.with_context(|| format!("{group:?} has no certificate signed by {signatures}"))
    }
}

async fn verify_in_rust(follower: &TrustFollower, sample: &Sample) -> Result<String> {
    Ok(match follower.verify(&sample.token, unix_ms()).await {
        Ok(certificate) => {
            ensure!(*certificate.scope() == sample.scope);
            let holder = &certificate.grant().context("no holder")?.holder;
            let (incarnation, epoch) = (certificate.incarnation(), certificate.epoch());
            format!("{ACCEPTED} {incarnation} {epoch} {holder}")
        }
        Err(error) if error.is_undecided() => "503 NOT_FORWARDED".to_owned(),
        Err(error) => format!("{} {}", http_status(error.reason()), error.reason()),
    })
}

/// A verifier in another process. Dropping this kills the process.
struct Program {
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    process: Child,
}

impl Program {
    fn start(command: &mut Command, cluster: &Cluster) -> Result<Self> {
        let mut process = command
            .env("EPOCH_PIN", cluster.pin()?.to_string())
            .env("EPOCHCTL_ENDPOINTS", cluster.endpoints())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            requests: process.stdin.take().context("no stdin")?,
            answers: BufReader::new(process.stdout.take().context("no stdout")?).lines(),
            process,
        })
    }

    async fn verify(&mut self, sample: &Sample) -> Result<String> {
        let request = json!({
            "token": *sample.token,
            "scope": sample.scope.as_str(),
            "signatures": sample.signatures,
        });
        let line = format!("{request}\n");
        self.requests.write_all(line.as_bytes()).await?;
        let answer = wait::bounded("a verifier answers", self.answers.next_line()).await??;
        answer.context("a verifier has ended")
    }
}
