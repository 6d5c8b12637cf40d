//! Three ways to pause an unmodified `epochctl`: scripts around git, an S3 proxy, and strace.

use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use anyhow::{Context as _, Result};
use epoch_tests::git_server::{GitServer, write_script};
use epoch_tests::s3::{Exchange, S3Proxy, S3Server};
use epoch_tests::wait;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

/// A line of bash that waits until the test closes the connection. Over HTTP, a request header sets
/// `HTTP_PAUSE_PORT`.
pub(super) const PAUSE: &str =
    "[[ -z $HTTP_PAUSE_PORT ]] || read -r </dev/tcp/127.0.0.1/$HTTP_PAUSE_PORT || true";

/// The system calls after which strace stops the process.
const SYSTEM_CALLS: &str = "/^(flock|fsync|openat|rename.*|unlink.*)$";

/// Makes a folder with a `git` that pauses before and after it talks to the server. Returns a `PATH`.
pub(super) fn git_shim(folder: &Path) -> Result<String> {
    fs::create_dir(folder)?;
    let script = format!(
        r#"PATH=${{PATH#*:}}
        [[ " $* " =~ \ (fetch|ls-remote|push)\  ]] || exec git "$@"
        {PAUSE}
        git -c "http.extraHeader=Pause-Port: $HTTP_PAUSE_PORT" "$@"
        code=$?
        {PAUSE}
        exit $code"#
    );
    write_script(&folder.join("git"), &script)?;
    Ok(format!("{}:{}", folder.display(), env::var("PATH")?))
}

/// Controls the pause points of one process, and tracks at which point the process is waiting.
pub(super) enum Pauses {
    Scripts {
        listener: TcpListener,
        waiting: Option<TcpStream>,
        server: Arc<GitServer>,
    },
    Requests {
        proxy: S3Proxy,
        /// The held request, and whether the server has answered it.
        waiting: Option<(Exchange, bool)>,
    },
    SystemCalls {
        trace: Lines<BufReader<pipe::Receiver>>,
        is_stopped: bool,
    },
}

impl Pauses {
    /// Pauses the command wherever the shim or a hook runs [`PAUSE`].
    pub(super) async fn in_scripts(
        mut command: Command,
        server: Arc<GitServer>,
    ) -> Result<(Command, Self)> {
        let (listener, waiting) = (TcpListener::bind("127.0.0.1:0").await?, None);
        command.env("HTTP_PAUSE_PORT", listener.local_addr()?.port().to_string());
        Ok((
            command,
            Self::Scripts {
                listener,
                waiting,
                server,
            },
        ))
    }

    /// Pauses the command before and after the server handles each request. Of the probe's
    /// requests, only the last is a pause point.
    pub(super) async fn at_requests(
        mut command: Command,
        server: &S3Server,
    ) -> Result<(Command, Self)> {
        let hold = |it: &Exchange| it.method == "DELETE" || !it.target.contains("/probe/");
        let (proxy, waiting) = (server.proxy(hold).await?, None);
        command.envs(proxy.env());
        Ok((command, Self::Requests { proxy, waiting }))
    }

    /// Pauses the command after each system call for which [`is_step`] is true. The trace comes
    /// through a new pipe at `fifo`.
    pub(super) fn at_system_calls(command: &Command, fifo: &Path) -> Result<(Command, Self)> {
        mkfifoat(CWD, fifo, Mode::RWXU)?;
        let trace = pipe::OpenOptions::new()
            .read_write(true)
            .open_receiver(fifo)?;
        let (command, mut strace) = (command.as_std(), Command::new("strace"));
        // strace itself can fail when a process exits just after a stop. With -D, the exit code is
        // still the command's.
        strace
            .args(["-D", "-f", "-y", "-o"])
            .arg(fifo)
            .arg(format!("--trace={SYSTEM_CALLS}"))
            .arg(format!("--inject={SYSTEM_CALLS}:signal=STOP"))
            .arg(command.get_program())
            .args(command.get_args())
            // Remove `LD_LIBRARY_PATH`, which cargo sets. Otherwise strace would stop the dynamic
            // loader at each folder in that path.
            .env_remove("LD_LIBRARY_PATH")
            .envs(
                command
                    .get_envs()
                    .filter_map(|(name, it)| Some((name, it?))),
            );
        let (trace, is_stopped) = (BufReader::new(trace).lines(), false);
        Ok((strace, Self::SystemCalls { trace, is_stopped }))
    }

    /// Lets the process group go on, and returns when it has reached its next pause point.
    pub(super) async fn next(&mut self, group: Pid) -> Result<()> {
        match self {
            Self::Scripts {
                listener, waiting, ..
            } => {
                *waiting = None;
                *waiting = Some(listener.accept().await?.0);
            }
            Self::Requests {
                waiting: Some((exchange, is_answered @ false)),
                ..
            } => {
                exchange.forward().await?;
                *is_answered = true;
            }
            Self::Requests { proxy, waiting } => {
                if let Some((exchange, _)) = waiting.take() {
                    exchange.pass().await?;
                }
                *waiting = Some((proxy.held().await?, false));
            }
            Self::SystemCalls { trace, is_stopped } => loop {
                if std::mem::replace(is_stopped, true) {
                    // The process may have ended meanwhile.
                    kill_process_group(group, Signal::CONT).ok();
                }
                if next_stop(trace).await? {
                    break;
                }
            },
        }
        Ok(())
    }

    /// After a kill, waits until a git server has ended the push that it had received.
    pub(super) async fn finish(self) -> Result<()> {
        let Self::Scripts {
            listener,
            waiting,
            server,
        } = self
        else {
            return Ok(());
        };
        drop(waiting);
        loop {
            tokio::select! {
                idle = wait::bounded("the git server is idle", server.idle()) => return idle,
                hook = listener.accept() => drop(hook?),
            }
        }
    }
}

/// Reads the trace until the thread that got the signal has stopped. Returns whether the process
/// took a step.
async fn next_stop(trace: &mut Lines<BufReader<pipe::Receiver>>) -> Result<bool> {
    let (mut signalled, mut has_stepped) = (None, false);
    loop {
        let line = trace.next_line().await?.context("the trace has ended")?;
        let (thread, event) = line.split_once(' ').context("no thread id")?;
        match event.trim_start() {
            "--- stopped by SIGSTOP ---" if signalled.as_deref() == Some(thread) => {
                return Ok(has_stepped);
            }
            event if event.starts_with("--- SIGSTOP ") => signalled = Some(thread.to_owned()),
            event => has_stepped |= is_step(event),
        }
    }
}

fn is_step(event: &str) -> bool {
    match event.split_once('(') {
        // Opening the pointer fixes which version of it is read. So a pause here has the same
        // effect as a pause between comparing the pointer and renaming the new one.
        Some(("openat", file)) => file.contains("/pointer.json"),
        // Flushes of files are steps, but flushes of their folders are not.
        Some(("fsync", file)) => file.contains("/data/") || file.contains("/draft-"),
        other => other.is_some(),
    }
}
