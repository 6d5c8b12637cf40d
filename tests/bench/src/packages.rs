//! The Python and npm packages: running the programs in `workers/` with them.
//!
//! A worker program gets a plan in JSON as its argument, and stops when its stdin ends. The plan's
//! `task` is one of these:
//!
//! | task | prints |
//! | --- | --- |
//! | `describe` | The versions and the package's folder. |
//! | `transaction`, `statement`, `token-column`, `lease-table`, `etcd` | For each job, the microseconds until its grant and until its end. |
//! | `hold` | `held`, once it has all grants. |

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

const PYTHON_WORKER: &str = include_str!("../workers/worker.py");
const NODE_WORKER: &str = include_str!("../workers/worker.js");
/// How many lines of a failed worker's stderr the error includes.
const LOG_LINES: usize = 30;

/// A language whose worker runs in a separate process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Language {
    Python,
    TypeScript,
}

impl Language {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Python => "Python",
            Self::TypeScript => "TypeScript",
        }
    }

    fn needs(self) -> &'static str {
        match self {
            Self::Python => "a --python that can import epochd and psycopg",
            Self::TypeScript => {
                "node on the PATH, and --node-modules with the packages epochd and pg"
            }
        }
    }
}

/// Where the Python and npm packages are.
#[derive(Debug, clap::Args)]
pub(crate) struct Packages {
    /// Run `job` and `hold` with this Python, which must be able to import epochd and psycopg.
    #[arg(long, value_name = "FILE")]
    python: Option<PathBuf>,
    /// Run `job` and `hold` in Node.js, with the packages epochd and pg from this folder.
    #[arg(long, value_name = "DIR")]
    node_modules: Option<PathBuf>,
}

impl Packages {
    /// The languages that the command line asks for.
    pub(crate) fn languages(&self) -> impl Iterator<Item = Language> {
        let all = [Language::Python, Language::TypeScript].into_iter();
        all.filter(|language| self.path(*language).is_some())
    }

    fn path(&self, language: Language) -> Option<&Path> {
        match language {
            Language::Python => self.python.as_deref(),
            Language::TypeScript => self.node_modules.as_deref(),
        }
    }

    /// Returns the versions that a language's worker reports. It runs in a temporary folder under
    /// `data`.
    pub(crate) fn describe(&self, language: Language, data: &Path) -> Result<String> {
        let (mut command, _folder) = self.command(language, data)?;
        command.arg(json!({ "task": "describe" }).to_string());
        let advice = || format!("{}'s rows need {}", language.name(), language.needs());
        let printed = epochctl_drill::launcher::stdout_of(&mut command).with_context(advice)?;
        Ok(String::from_utf8_lossy(&printed).trim().to_owned())
    }

    /// Returns the command that runs the worker, and the temporary folder with the worker's source
    /// file.
    fn command(&self, language: Language, data: &Path) -> Result<(Command, TempDir)> {
        let path = self.path(language).context(language.needs())?;
        let folder = TempDir::with_prefix_in("epochd-worker-", data)?;
        let (interpreter, file, source) = match language {
            Language::Python => (path, "worker.py", PYTHON_WORKER),
            Language::TypeScript => {
                // Node.js looks for packages beside the program.
                let link = folder.path().join("node_modules");
                symlink(std::path::absolute(path)?, link)?;
                (Path::new("node"), "worker.mjs", NODE_WORKER)
            }
        };
        let file = folder.path().join(file);
        fs::write(&file, source)?;
        let mut command = isolated(interpreter);
        command.arg(file);
        Ok((command, folder))
    }

    /// Starts a worker with further environment variables.
    pub(crate) fn start(
        &self,
        language: Language,
        data: &Path,
        plan: &Value,
        variables: &[(&str, String)],
    ) -> Result<Worker> {
        let (mut command, folder) = self.command(language, data)?;
        command.arg(plan.to_string()).envs(variables.to_vec());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(folder.path().join("log"))?);
        // The worker gets its own process group, so that Ctrl-C reaches the bench first.
        command.process_group(0);
        let mut command = tokio::process::Command::from(command);
        let mut process = command.kill_on_drop(true).spawn()?;
        let stdout = process.stdout.take().context("a worker has no stdout")?;
        Ok(Worker {
            language,
            lines: BufReader::new(stdout).lines(),
            process,
            folder,
        })
    }
}

/// Builds a command that does not inherit this process's environment variables for epochd and
/// PostgreSQL, because those variables may name real servers.
pub(crate) fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let bytes = name.as_encoded_bytes();
        if bytes.starts_with(b"EPOCH") || bytes.starts_with(b"PG") {
            command.env_remove(name);
        }
    }
    command
}

/// A running worker program. Dropping this value kills the program.
pub(crate) struct Worker {
    language: Language,
    lines: Lines<BufReader<ChildStdout>>,
    process: Child,
    folder: TempDir,
}

impl Worker {
    pub(crate) fn pid(&self) -> Result<u32> {
        self.process.id().context("a worker has ended")
    }

    /// Closes the worker's stdin, which makes it finish its work and exit.
    pub(crate) fn stop(&mut self) {
        self.process.stdin = None;
    }

    /// Returns the worker's next line of output, or `None` after the worker has exited without an
    /// error.
    pub(crate) async fn next_line(&mut self) -> Result<Option<String>> {
        if let Some(line) = self.lines.next_line().await? {
            return Ok(Some(line));
        }
        let status = self.process.wait().await?;
        let log = fs::read_to_string(self.folder.path().join("log"))?;
        let skipped = log.lines().count().saturating_sub(LOG_LINES);
        let tail: Vec<_> = log.lines().skip(skipped).map(str::trim).collect();
        ensure!(
            status.success(),
            "the {} worker ended with {status}: {}",
            self.language.name(),
            tail.join(" ")
        );
        Ok(None)
    }
}
