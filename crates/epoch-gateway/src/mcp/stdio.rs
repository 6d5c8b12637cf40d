//! The wrapper around an MCP server that speaks on its standard input and output.

mod pipes;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tokio::io::BufReader;
use tokio::process::{Child, Command};
use tokio::signal::unix;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::pipes::{Pipes, read_line};
use super::call::{self, Request, Response, Transport};
use super::message::Message;
use super::result;
use super::tools::Tools;
use crate::gate::{Action, Credentials, Failure, Gate};
use crate::refusal::{self, Refusal};
use crate::settings::{Settings, WrongSettings, read_text};

/// How long the server has to exit after the end of its input, and again after SIGTERM. Clients
/// give the wrapper 2 s for each.
const EXIT_WITHIN: Duration = Duration::from_millis(1_500);
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(5);

struct Wrapper<'a> {
    settings: &'a Settings,
    gate: Arc<Gate>,
    tools: Tools,
    pipes: Arc<Pipes>,
    calls: TaskTracker,
}

/// Returns the server's exit code.
pub(crate) async fn wrap(
    settings: &Settings,
    program: &OsStr,
    arguments: &[OsString],
    stop: impl Future,
) -> Result<ExitCode> {
    let tools = Tools::new(settings, None).context(WrongSettings)?;
    let gate = Gate::open(settings).await?;
    let mut server = Command::new(program)
        .args(arguments)
        .env_remove("EPOCH_CERT_FILE")
        .env_remove("EPOCH_LEDGER")
        .env_remove("EPOCHCTL_TOKEN_FILE")
        .env_remove("EPOCHCTL_KEY")
        // A signal to the client's group must not end it in the middle of a call.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let group = server
        .id()
        .and_then(|it| Pid::from_raw(it.try_into().ok()?));
    let signal = |signal| group.is_some_and(|it| kill_process_group(it, signal).is_ok());
    let mut hangup = unix::signal(unix::SignalKind::hangup())?;
    let output = server.stdout.take().context("the server has no output")?;
    let pipes = Pipes::new(server.stdin.take());
    let mut relaying = tokio::spawn(Arc::clone(&pipes).relay(output, settings.body_bytes_max()));
    let wrapper = Wrapper {
        settings,
        gate,
        tools,
        pipes,
        calls: TaskTracker::new(),
    };
    wrapper.calls.close();
    tokio::select! {
        () = wrapper.serve() => {}
        _ = stop => {}
        _ = hangup.recv() => {}
        // Its children would keep the output open.
        _ = server.wait() => { signal(Signal::TERM); }
        _ = &mut relaying => {}
    }
    // Many servers exit at the end of their input, in the middle of a call.
    wrapper.gate.drain().await;
    let code = end(&mut server, &wrapper.pipes, signal).await;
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
    code
}

async fn end(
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
    let code = status.code().and_then(|it| u8::try_from(it).ok());
    code.map(Into::into)
        .ok_or_else(|| anyhow!("the server has ended by {status}"))
}

impl Wrapper<'_> {
    /// Reads the client's messages to their end, and waits for their answers.
    async fn serve(&self) {
        let bytes_max = self.settings.body_bytes_max();
        let mut input = BufReader::new(tokio::io::stdin());
        let mut running = BTreeMap::<String, CancellationToken>::new();
        while let Some(line) = read_line(&mut input, bytes_max).await {
            running.retain(|_, call| !call.is_cancelled());
            let parsed = match line.len() > bytes_max {
                true => Err(Refusal::too_large(bytes_max)),
                false => Message::parse(&line),
            };
            match parsed {
                Err(_) if line.trim_ascii().is_empty() => {}
                Err(refusal) => {
                    self.gate.note(&refusal, "message", None).await;
                    self.pipes
                        .to_client(result::malformed(&line, &refusal).as_bytes())
                        .await;
                }
                Ok(message) if self.tools.fences(&message) => {
                    running.insert(message.id.to_string(), self.start(message));
                }
                Ok(message) => match message.cancels.and_then(|id| running.get(&id)) {
                    // The server is not told: the tool could still act, but no result would come.
                    Some(call) => call.cancel(),
                    None => drop(self.pipes.to_server(&message.bytes, None).await),
                },
            }
        }
        self.calls.wait().await;
    }

    /// Once the token is cancelled, the client waits for this call no longer.
    fn start(&self, message: Message) -> CancellationToken {
        let (early, mut answered) = mpsc::channel(1);
        let (pipes, over) = (Arc::clone(&self.pipes), CancellationToken::new());
        let transport = Piped {
            pipes: Arc::clone(&pipes),
            early,
        };
        let (action, meanings) = (self.action(&message), self.tools.meanings(&message));
        let passing = call::pass(self.gate.clone(), action, message, meanings, transport);
        let token = over.clone();
        self.calls.spawn(async move {
            let response = tokio::select! {
                biased;
                () = over.cancelled() => return,
                Some(response) = answered.recv() => response,
                Response::Message(response) = passing => response,
            };
            over.cancel();
            pipes.to_client(&response).await;
        });
        token
    }

    fn action(&self, message: &Message) -> refusal::Result<Action> {
        let file = self.settings.certificate_file.as_deref();
        let file = file.filter(|_| !message.own.contains_key("certificate"));
        let certificate = file
            .map(read_text)
            .transpose()
            .map_err(Refusal::uncertified)?;
        self.tools.action(
            message,
            Credentials {
                certificate,
                ..Credentials::default()
            },
        )
    }
}

struct Piped {
    pipes: Arc<Pipes>,
    early: mpsc::Sender<Bytes>,
}

impl Transport for Piped {
    type Rejection = std::convert::Infallible;

    async fn exchange(
        &mut self,
        request: Request<'_>,
        _: &Value,
        message: Bytes,
    ) -> Result<Response<Self::Rejection>, Failure> {
        let permit = match request {
            Request::Call(permit) => Some(permit),
            Request::Poll { .. } => None,
        };
        self.pipes
            .exchange(&message, permit)
            .await
            .map(Response::Message)
    }

    async fn answer_early(&mut self, response: Bytes) {
        drop(self.early.send(response).await);
    }
}
