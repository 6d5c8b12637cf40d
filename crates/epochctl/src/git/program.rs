//! Runs the `git` program, which has the user's credentials, helpers and settings.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::exit::{CliError, CliResult};
use crate::output::Printer;

/// How much of an output is kept: its end, where git gives its verdict.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// After git has exited, a shared ssh connection or a hook's daemon can keep its pipes open.
const DRAIN_POLLS: u32 = 25;
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The process id of the git that was started last, or 0 once it has ended.
static RUNNING: AtomicI32 = AtomicI32::new(0);

/// A signal to this process alone must not leave a push running.
pub(super) fn end_git_on_termination() -> CliResult {
    crate::signals::before_termination(|| {
        Pid::from_raw(RUNNING.load(Ordering::Relaxed)).map(|git| kill_process(git, Signal::TERM));
    })
}

/// A repository. The default is the current one, of which nothing has been read.
#[derive(Debug, Default)]
pub(super) struct Git {
    git_dir: Option<PathBuf>,
    config: Vec<(String, String)>,
    /// The folder that all worktrees share.
    pub(super) common: PathBuf,
    pub(super) hooks: PathBuf,
    /// The branch that is checked out, if it has a commit.
    pub(super) branch: Option<String>,
}

#[derive(Debug)]
pub(super) struct GitOutput {
    pub(super) succeeded: bool,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl GitOutput {
    /// Git's message, on one line.
    pub(super) fn message(&self) -> String {
        Vec::from_iter(self.stderr.split_whitespace()).join(" ")
    }

    /// Whether git has printed one of these texts.
    pub(super) fn says(&self, texts: &[&str]) -> bool {
        texts
            .iter()
            .any(|it| self.stderr.contains(it) || self.stdout.contains(it))
    }

    /// Whether the failure is one that the same command would meet again.
    pub(super) fn is_final(&self) -> bool {
        let texts = [
            "rejected]",
            "returned error: 4",
            "HTTP 4",
            "Authentication failed",
            "could not read Username",
            "could not read Password",
            "Permission denied",
            "Host key verification",
            "certificate verif",
            "SSL certificate problem",
            "' not found",
            "Repository not found",
            "not appear to be a git repository",
            "mismatched algorithms",
            "dubious ownership",
            "does not support",
            "submodule paths contain changes",
        ];
        self.says(&texts) && !self.says(&["error: 408", "error: 429", "HTTP 408", "HTTP 429"])
    }

    fn text(self) -> CliResult<String> {
        match self.succeeded {
            true => Ok(self.stdout.trim_end_matches('\n').to_owned()),
            false => Err(CliError::local(
                format!("git failed: {}", self.message()),
                "correct that, and try again",
            )),
        }
    }
}

impl Git {
    pub(super) async fn open(git_dir: Option<&Path>) -> CliResult<Self> {
        let mut git = Self {
            git_dir: git_dir.map(Path::to_owned),
            ..Self::default()
        };
        let facts = "rev-parse --path-format=absolute --git-common-dir --git-path hooks \
                     --symbolic-full-name --revs-only HEAD";
        let facts = Vec::from_iter(facts.split(' '));
        let (config, facts) = tokio::try_join!(
            git.text(&["config", "--list", "-z"], ""),
            git.text(&facts, "")
        )?;
        let entries = config
            .split_terminator('\0')
            .map(|it| it.split_once('\n').unwrap_or((it, "true")));
        git.config = entries
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let mut lines = facts.lines();
        let mut next = || lines.next().unwrap_or_default();
        (git.common, git.hooks) = (next().into(), next().into());
        git.branch = next().strip_prefix("refs/heads/").map(str::to_owned);
        match git.common.is_absolute() {
            true => Ok(git),
            false => Err(CliError::local(
                "this git is too old",
                "install version 2.31 or later",
            )),
        }
    }

    pub(super) async fn create(folder: &Path, hash: &str) -> CliResult<Self> {
        let git = Self {
            git_dir: Some(folder.to_owned()),
            ..Self::default()
        };
        git.text(
            &[
                "init",
                "--bare",
                "--quiet",
                "--template=",
                "--object-format",
                hash,
            ],
            "",
        )
        .await?;
        Self::open(Some(folder)).await
    }

    /// All settings. Their first and last parts are in lower case.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.config.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(super) fn values(&self, name: &str) -> Vec<&str> {
        self.settings()
            .filter_map(|(found, value)| (found == name).then_some(value))
            .collect()
    }

    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.values(name).pop()
    }

    pub(super) fn is_true(&self, name: &str) -> bool {
        let value = self.value(name).unwrap_or_default().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "false" | "no" | "off" | "0")
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("git");
        // Its messages are matched. A ref below refs/replace could make a fence read as an older one.
        command
            .env("LANGUAGE", "en")
            .env("GIT_NO_REPLACE_OBJECTS", "1");
        command.envs(self.git_dir.iter().map(|folder| ("GIT_DIR", folder)));
        command.args(arguments);
        command
    }

    /// The output of a command that must succeed.
    pub(super) async fn text(&self, arguments: &[&str], input: &str) -> CliResult<String> {
        run(self.command(arguments), input, None).await?.text()
    }

    /// Writes a commit without files. It has the user's name and signature, because servers check those.
    pub(super) async fn commit(&self, parent: Option<&str>, message: &str) -> CliResult<String> {
        let mut command = self.command(&["-c", "i18n.commitEncoding=UTF-8", "commit-tree"]);
        command.args(self.is_true("commit.gpgsign").then_some("-S"));
        match parent {
            Some(parent) => command.args(["-p", parent, &format!("{parent}^{{tree}}")]),
            None => command.arg(self.text(&["mktree"], "").await?),
        };
        for (part, fallback) in [("name", "epochctl"), ("email", "epochctl@localhost")] {
            for role in ["author", "committer"] {
                let variable = format!("git_{role}_{part}").to_uppercase();
                if self.value(&format!("user.{part}")).is_none()
                    && std::env::var_os(&variable).is_none()
                {
                    command.env(variable, fallback);
                }
            }
        }
        run(command, message, None).await?.text()
    }
}

/// Runs git to its end. With `shown`, its output also goes to the user as it comes.
pub(super) async fn run(
    mut command: Command,
    input: &str,
    shown: Option<Printer>,
) -> CliResult<GitOutput> {
    let failed = |error| {
        CliError::local(
            format!("cannot run git: {error}"),
            "install it, and check PATH",
        )
    };
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    RUNNING.store(child.id().map_or(0, u32::cast_signed), Ordering::Relaxed);
    let (to_git, from_git, messages) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let results = shown.map(|printer| -> Box<dyn Write> {
        match printer {
            Printer::Table => Box::new(io::stdout()),
            Printer::Json => Box::new(io::stderr()),
        }
    });
    let exchange = async {
        tokio::join!(
            async { to_git?.write_all(input.as_bytes()).await.ok() },
            collect(from_git, &mut stdout, results),
            collect(messages, &mut stderr, shown.map(|_| io::stderr())),
        )
    };
    let drained = async {
        drop(child.wait().await);
        // Many short sleeps, because a pause of this process can use up only one of them.
        for _ in 0..DRAIN_POLLS {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = exchange => {}
        () = drained => {}
    }
    RUNNING.store(0, Ordering::Relaxed);
    let [stdout, stderr] = [stdout, stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    Ok(GitOutput {
        succeeded: child.wait().await.map_err(failed)?.success(),
        stdout,
        stderr,
    })
}

async fn collect(
    pipe: Option<impl AsyncRead + Unpin>,
    kept: &mut Vec<u8>,
    mut shown: Option<impl Write>,
) {
    let Some(mut pipe) = pipe else { return };
    while let Ok(count @ 1..) = pipe.read_buf(kept).await {
        if let Some(shown) = &mut shown {
            drop(shown.write_all(&kept[kept.len() - count..]));
        }
        if kept.len() > 2 * OUTPUT_BYTES_MAX {
            kept.drain(..OUTPUT_BYTES_MAX);
        }
    }
}
