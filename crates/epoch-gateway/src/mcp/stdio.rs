//! Wraps an MCP server that speaks on its standard input and output: its start and its shutdown.
//!
//! Three processes take part. The client starts the *front* (`front.rs`), which starts the
//! *wrapper* (this code), which starts the server. `wrapper.rs` sorts the client's messages.
//!
//! **Invariant:** the wrapper stops a running server only after the gate has drained, so every
//! forwarded call has its outcome or has timed out. A server that is stopped during a call leaves
//! it in doubt, and that blocks the scope's next holder until an operator resolves it.

mod block;
mod child;
mod front;
mod piped;
mod pipes;
mod relay;
mod run_folder;
mod wrapper;

use std::ffi::{OsStr, OsString};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Signal, kill_process_group};
use tokio::process::Child;
use tokio::signal::unix;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use self::child::{command, exit_code, process_id};
pub(crate) use self::front::Front;
use self::pipes::{Pipes, relay_log};
pub(crate) use self::relay::Relay;
use self::run_folder::RunFolder;
use self::wrapper::Wrapper;
use super::tools::Tools;
use crate::addressee::Addressee;
use crate::gate::Gate;
use crate::settings::{Settings, WrongSettings};

/// How long the server has to exit after its input is closed, and again after SIGTERM. MCP clients
/// allow the wrapper 2 s for each of these two steps.
const EXIT_WITHIN: Duration = Duration::from_millis(1_500);
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// How long to wait for the end of the server's log. A daemon that the server has started may keep
/// the log open forever.
const LAST_LOG_WITHIN: Duration = Duration::from_millis(250);

/// Runs the server until a signal arrives, or until the server, the client or the front process
/// ends. Returns the server's exit code.
pub(crate) async fn wrap(
    settings: &Settings,
    program: &OsStr,
    arguments: &[OsString],
    stop: impl Future,
) -> Result<ExitCode> {
    let front = Front::detach()?;
    let tools = Tools::new(settings, None).context(WrongSettings)?;
    let gate = Gate::open(settings).await?;
    let mut server = start_server(program, arguments)?;
    let group = process_id(&server);
    let signal = |signal| group.is_some_and(|group| kill_process_group(group, signal).is_ok());
    let mut hangup = unix::signal(unix::SignalKind::hangup())?;
    let output = server.stdout.take().context("the server has no output")?;
    let log = server.stderr.take().context("the server has no log")?;
    let logging = tokio::spawn(relay_log(log));
    let pipes = Pipes::new(server.stdin.take());
    let mut relaying = tokio::spawn(Arc::clone(&pipes).relay(output, settings.body_bytes_max()));
    let run = RunFolder::find(settings.certificate_file.as_deref());
    let wrapper = Wrapper {
        settings,
        gate,
        tools,
        addressee: Addressee::of_server(settings, program, arguments, std::env::vars_os()),
        pipes,
        calls: TaskTracker::new(),
        tasks: Arc::default(),
        front,
        lent: parking_lot::Mutex::default(),
        block: run_folder::block(run.as_ref()),
        run,
    };
    // A closed tracker still accepts tasks. Closing it only makes `wait` return whenever the
    // tracker is empty.
    wrapper.calls.close();
    tokio::select! {
        () = wrapper.serve() => {}
        _ = stop => {}
        () = front.died() => {}
        _ = hangup.recv() => {}
        // The server has exited. Stop its children too, which would keep its output open.
        _ = server.wait() => { signal(Signal::TERM); }
        _ = &mut relaying => {}
    }
    // Drain first: many servers exit at the end of their input, in the middle of a call.
    wrapper.gate.drain().await;
    let code = stop_server(&mut server, &wrapper.pipes, signal).await;
    if code.is_err() {
        signal(Signal::KILL);
    }
    let last_answers = async {
        wrapper.calls.wait().await;
        if !relaying.is_finished() {
            drop(relaying.await);
        }
        wrapper.pipes.flush().await;
    };
    timeout(LAST_ANSWERS_WITHIN, last_answers)
        .await
        .unwrap_or_default();
    drop(timeout(LAST_LOG_WITHIN, logging).await);
    code
}

fn start_server(program: &OsStr, arguments: &[OsString]) -> Result<Child> {
    command(program, arguments)
        // Give the server its own process group, so that one signal ends it with its children and
        // spares the wrapper.
        .process_group(0)
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))
}

/// Closes the server's input, and sends SIGTERM if that does not end it.
async fn stop_server(
    server: &mut Child,
    pipes: &Pipes,
    signal: impl Fn(Signal) -> bool,
) -> Result<ExitCode> {
    let closing = async {
        pipes.close().await;
        server.wait().await
    };
    if timeout(EXIT_WITHIN, closing).await.is_err() {
        signal(Signal::TERM);
    }
    let status = timeout(EXIT_WITHIN, server.wait())
        .await
        .context("the server does not exit")??;
    exit_code("the server", status)
}
