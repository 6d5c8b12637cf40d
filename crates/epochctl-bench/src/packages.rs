//! The Python and npm packages: finding them, and running the programs in `workers/` with them.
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

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

const PYTHON_WORKER: &str = include_str!("../workers/worker.py");
const NODE_WORKER: &str = include_str!("../workers/worker.js");
/// The script that installs the guard, in a baseline's folder.
pub(crate) const BASELINE_GUARD: &str = "guard.sql";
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
            Self::Python => "a Python that can import epochd and psycopg: name one with --python",
            Self::TypeScript => {
                "Node.js, and a folder with the packages epochd and pg: name them with --node and \
                 --node-modules"
            }
        }
    }
}

/// Where the Python and npm packages are.
#[derive(Debug, Clone)]
pub struct Packages {
    python: Option<PathBuf>,
    node: Option<PathBuf>,
    node_modules: Option<PathBuf>,
    /// A folder that replaces the inherited `PYTHONPATH`.
    python_path: Option<PathBuf>,
    /// The languages whose worker program runs on this machine, each with the versions that it
    /// reported.
    pub(crate) found: Vec<(Language, String)>,
}

impl Packages {
    /// Takes the paths that the user gave. The defaults are `python3` and `node` on the `PATH`, and
    /// `./node_modules`. If a default does not work, its language is left out. If a given path does
    /// not work, the run fails.
    pub fn new(
        python: Option<PathBuf>,
        node: Option<PathBuf>,
        node_modules: Option<PathBuf>,
    ) -> Self {
        Self {
            python,
            node,
            node_modules,
            python_path: None,
            found: Vec::new(),
        }
    }

    /// Tries each language, in a temporary folder under `data`. Returns a remark for each language
    /// that is left out.
    pub(crate) fn probe(&mut self, data: &Path) -> Result<Vec<String>> {
        let names_node = self.node.is_some() || self.node_modules.is_some();
        let mut remarks = Vec::new();
        for (language, is_named) in [
            (Language::Python, self.python.is_some()),
            (Language::TypeScript, names_node),
        ] {
            let (name, needs) = (language.name(), language.needs());
            match self.describe(language, data) {
                Ok(versions) => self.found.push((language, versions)),
                Err(error) if is_named => bail!("{name}'s rows need {needs}. {error:#}"),
                Err(_) => remarks.push(format!("{name}'s rows were left out. They need {needs}")),
            }
        }
        Ok(remarks)
    }

    /// Returns the same interpreters, with the packages in a baseline's folder.
    pub(crate) fn of_baseline(&self, folder: &Path) -> Self {
        Self {
            node_modules: Some(folder.join("node_modules")),
            python_path: Some(folder.join("python")),
            ..self.clone()
        }
    }

    /// Checks that a baseline's folder has the guard and each language's package. Python would
    /// otherwise import an installed package, and measure that as the baseline.
    pub(crate) fn check_baseline(&self, folder: &Path) -> Result<()> {
        let packages = self.languages().map(|language| match language {
            Language::Python => "python/epochd",
            Language::TypeScript => "node_modules/epochd",
        });
        for part in std::iter::once(BASELINE_GUARD).chain(packages) {
            let name = folder.display();
            ensure!(
                folder.join(part).exists(),
                "--baseline {name} has no {part}"
            );
        }
        Ok(())
    }

    pub(crate) fn languages(&self) -> impl Iterator<Item = Language> {
        self.found.iter().map(|(language, _)| *language)
    }

    fn describe(&self, language: Language, data: &Path) -> Result<String> {
        let (mut command, _folder) = self.command(language, data)?;
        command.arg(json!({ "task": "describe" }).to_string());
        let printed = epochctl_drill::launcher::stdout_of(&mut command)?;
        Ok(String::from_utf8_lossy(&printed).trim().to_owned())
    }

    /// Returns the command that runs the worker, and the temporary folder with the worker's source
    /// file.
    fn command(&self, language: Language, data: &Path) -> Result<(Command, TempDir)> {
        let folder = TempDir::with_prefix_in("epochd-worker-", data)?;
        let (given, default, file, source) = match language {
            Language::Python => (&self.python, "python3", "worker.py", PYTHON_WORKER),
            Language::TypeScript => (&self.node, "node", "worker.mjs", NODE_WORKER),
        };
        if language == Language::TypeScript {
            // Node.js looks for packages beside the program.
            let name = Path::new("node_modules");
            let modules = std::path::absolute(self.node_modules.as_deref().unwrap_or(name))?;
            symlink(modules, folder.path().join(name))?;
        }
        let file = folder.path().join(file);
        fs::write(&file, source)?;
        let mut command = isolated(given.as_deref().unwrap_or(Path::new(default)));
        command.arg(file);
        command.envs(self.python_path.iter().map(|path| ("PYTHONPATH", path)));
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
