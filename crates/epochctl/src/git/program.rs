//! Runs the `git` program, which has the user's credentials, helpers and settings.

use std::io::{self, Write};
use std::process::Stdio;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::git::error::RepositoryError;

/// How many bytes of git's messages are kept. The last bytes are kept, because git prints its
/// verdict at the end. Output that is data, not messages, is never truncated.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// How many intervals to wait for git's pipes to close after it has exited. A shared ssh connection
/// or a hook's daemon can keep them open.
const DRAIN_POLLS: u32 = 25;
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The process id of the git that was started last, or 0 once it has ended.
static RUNNING: AtomicI32 = AtomicI32::new(0);

/// Sends TERM to the git that was started last, if it still runs. Call this before exiting on a
/// signal: a signal to this process alone would leave a push running.
pub(crate) fn terminate_running_git() {
    if let Some(git) = Pid::from_raw(RUNNING.load(Ordering::Relaxed)) {
        _ = kill_process(git, Signal::TERM);
    }
}

/// An output of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

#[derive(Debug)]
pub(crate) struct GitOutput {
    pub(crate) succeeded: bool,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl GitOutput {
    /// Git's message, on one line.
    pub(crate) fn message(&self) -> String {
        self.stderr.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Whether git has printed one of these texts.
    pub(crate) fn says(&self, texts: &[&str]) -> bool {
        texts
            .iter()
            .any(|text| self.stderr.contains(text) || self.stdout.contains(text))
    }

    /// Whether the same command would fail in the same way again.
    pub(crate) fn is_final(&self) -> bool {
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

    /// The output, if git has succeeded.
    pub(crate) fn text(self) -> Result<String, RepositoryError> {
        match self.succeeded {
            true => Ok(self.stdout.trim_end_matches('\n').to_owned()),
            false => Err(RepositoryError::GitFailed {
                stderr: self.message(),
            }),
        }
    }
}

/// How many settings the environment of this process gives to git.
pub(crate) fn inherited_settings() -> usize {
    let count = std::env::var("GIT_CONFIG_COUNT").ok();
    count
        .and_then(|count| count.parse::<u16>().ok())
        .map_or(0, usize::from)
}

/// Passes settings to git through the environment, because other users can read arguments. Call
/// this at most once for a command.
pub(crate) fn add_settings(
    command: &mut Command,
    settings: impl IntoIterator<Item = (impl AsRef<str>, String)>,
) {
    let mut count = inherited_settings();
    for (name, value) in settings {
        command.env(format!("GIT_CONFIG_KEY_{count}"), name.as_ref());
        command.env(format!("GIT_CONFIG_VALUE_{count}"), value);
        count += 1;
    }
    command.env("GIT_CONFIG_COUNT", count.to_string());
}

/// Runs git to its end. With `shown`, its output also goes to the user as it comes: its stdout to that
/// stream, and its stderr to stderr.
pub(crate) async fn run(
    mut command: Command,
    input: &str,
    shown: Option<Stream>,
) -> Result<GitOutput, RepositoryError> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(RepositoryError::CannotRunGit)?;
    RUNNING.store(child.id().map_or(0, u32::cast_signed), Ordering::Relaxed);
    let to_git = child.stdin.take();
    let from_git = child.stdout.take();
    let messages = child.stderr.take();
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let results = shown.map(|stream| -> Box<dyn Write> {
        match stream {
            Stream::Stdout => Box::new(io::stdout()),
            Stream::Stderr => Box::new(io::stderr()),
        }
    });
    let exchange = async {
        tokio::join!(
            async { to_git?.write_all(input.as_bytes()).await.ok() },
            collect(from_git, &mut stdout, results, shown.is_none()),
            collect(messages, &mut stderr, shown.map(|_| io::stderr()), false),
        )
    };
    let drained = async {
        drop(child.wait().await);
        // Sleep in many short steps. If this process is paused, the pause then uses up only one
        // step, and not the whole wait.
        for _ in 0..DRAIN_POLLS {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = exchange => {}
        () = drained => {}
    }
    RUNNING.store(0, Ordering::Relaxed);
    let [stdout, stderr] =
        [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(GitOutput {
        succeeded: child
            .wait()
            .await
            .map_err(RepositoryError::CannotRunGit)?
            .success(),
        stdout,
        stderr,
    })
}

async fn collect(
    pipe: Option<impl AsyncRead + Unpin>,
    kept: &mut Vec<u8>,
    mut shown: Option<impl Write>,
    is_data: bool,
) {
    let Some(mut pipe) = pipe else { return };
    while let Ok(count @ 1..) = pipe.read_buf(kept).await {
        if let Some(shown) = &mut shown {
            drop(shown.write_all(&kept[kept.len() - count..]));
        }
        if !is_data && kept.len() > 2 * OUTPUT_BYTES_MAX {
            kept.drain(..OUTPUT_BYTES_MAX);
        }
    }
}
