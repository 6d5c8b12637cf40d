//! The wrapper around an MCP server that speaks on its standard input and output.

mod front;
mod pipes;
mod run_folder;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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

pub(crate) use self::front::Front;
use self::pipes::{Pipes, read_line, relay_log};
use self::run_folder::{OpenCall, RunFolder};
use super::call::{self, Request, Response, Transport};
use super::message::Message;
use super::tools::Tools;
use super::{read_barrier, result};
use crate::addressee::Addressee;
use crate::gate::{Action, Credentials, Failure, Gate};
use crate::refusal::{self, Refusal};
use crate::settings::{Settings, WrongSettings, read_text};

/// How long the server has to exit after the end of its input, and again after SIGTERM. Clients
/// give the wrapper 2 s for each.
const EXIT_WITHIN: Duration = Duration::from_millis(1_500);
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// A daemon that the server has started may keep its log open for good.
const LAST_LOG_WITHIN: Duration = Duration::from_millis(250);
/// The time for a call's two commits, which `epochctl run` adds to its wait and its time-out.
const COMMITS_WITHIN: Duration = Duration::from_secs(5);

struct Wrapper<'a> {
    settings: &'a Settings,
    gate: Arc<Gate>,
    tools: Tools,
    addressee: Addressee,
    pipes: Arc<Pipes>,
    calls: TaskTracker,
    front: Front,
    run: Option<RunFolder>,
}

/// Returns the server's exit code.
pub(crate) async fn wrap(
    settings: &Settings,
    program: &OsStr,
    arguments: &[OsString],
    stop: impl Future,
) -> Result<ExitCode> {
    let front = Front::detach()?;
    let tools = Tools::new(settings, None).context(WrongSettings)?;
    let gate = Gate::open(settings).await?;
    let mut server = Command::new(program)
        .args(arguments)
        .env_remove("EPOCH_CERT_FILE")
        .env_remove("EPOCH_LEDGER")
        .env_remove("EPOCHCTL_TOKEN_FILE")
        .env_remove("EPOCHCTL_KEY")
        .env_remove(front::VARIABLE)
        // So that one signal ends it with its children, and spares the wrapper.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))?;
    let group = process_id(&server);
    let signal = |signal| group.is_some_and(|it| kill_process_group(it, signal).is_ok());
    let mut hangup = unix::signal(unix::SignalKind::hangup())?;
    let output = server.stdout.take().context("the server has no output")?;
    let log = server.stderr.take().context("the server has no log")?;
    let logging = tokio::spawn(relay_log(log));
    let pipes = Pipes::new(server.stdin.take());
    let mut relaying = tokio::spawn(Arc::clone(&pipes).relay(output, settings.body_bytes_max()));
    let wrapper = Wrapper {
        settings,
        gate,
        tools,
        addressee: Addressee::of_server(settings, program, arguments, std::env::vars_os()),
        pipes,
        calls: TaskTracker::new(),
        front,
        run: RunFolder::find(settings.certificate_file.as_deref()),
    };
    wrapper.calls.close();
    tokio::select! {
        () = wrapper.serve() => {}
        _ = stop => {}
        () = front.died() => {}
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
    drop(timeout(LAST_LOG_WITHIN, logging).await);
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
    exit_code("the server", status)
}

fn process_id(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

fn exit_code(process: &str, status: ExitStatus) -> Result<ExitCode> {
    let code = status.code().and_then(|it| u8::try_from(it).ok());
    code.map(Into::into)
        .ok_or_else(|| anyhow!("{process} has ended by {status}"))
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
                Ok(message) => match message.cancels.as_ref().and_then(|id| running.get(id)) {
                    // The server is not told: the tool could still act, but no result would come.
                    Some(call) => call.cancel(),
                    None => self.pass_unfenced(&message).await,
                },
            }
        }
        self.calls.wait().await;
    }

    /// Later messages wait behind a read's barrier, so that the server gets them in their order.
    async fn pass_unfenced(&self, message: &Message) {
        let wait = self.settings.rule.wait();
        if let Some(file) = &self.settings.certificate_file
            && let Err(refusal) = read_barrier::admit(&self.gate, message, file, wait).await
        {
            let response = read_barrier::refused(message, &refusal);
            return self.pipes.to_client(&response).await;
        }
        // If the server has exited, the wrapper exits too, and that tells the client.
        drop(self.pipes.to_server(&message.bytes, None).await);
    }

    /// Once the token is cancelled, the client waits for this call no longer.
    fn start(&self, message: Message) -> CancellationToken {
        let (early, mut answered) = mpsc::channel(1);
        let pipes = Arc::clone(&self.pipes);
        let over = CancellationToken::new();
        let is_admitted = Arc::new(AtomicBool::new(false));
        let transport = Piped {
            pipes: Arc::clone(&pipes),
            early,
            front: self.front,
            run: self.run.clone(),
            over: over.clone(),
            is_admitted: Arc::clone(&is_admitted),
        };
        let action = self.action(&message);
        let meanings = self.tools.meanings(&message);
        // From before the ledger has the call until it has the outcome, a kill would leave a doubt.
        let announcement = action
            .as_ref()
            .ok()
            .and_then(|action| self.announce(action));
        let passing = call::pass(self.gate.clone(), action, message, meanings, transport);
        let token = over.clone();
        self.calls.spawn(async move {
            let mut passing = Box::pin(passing);
            let (response, is_recorded) = tokio::select! {
                biased;
                () = over.cancelled() => (None, false),
                Some(response) = answered.recv() => (Some(response), false),
                Response::Message(response) = &mut passing => (Some(response), true),
            };
            over.cancel();
            if let Some(response) = response {
                pipes.to_client(&response).await;
            }
            if !is_recorded && is_admitted.load(Ordering::SeqCst) {
                passing.await;
            }
            drop(announcement);
        });
        token
    }

    fn announce(&self, action: &Action) -> Option<OpenCall> {
        let limit = action.wait.saturating_add(action.timeout);
        let announced = self
            .run
            .as_ref()?
            .announce(limit.saturating_add(COMMITS_WITHIN));
        if let Err(error) = &announced {
            tracing::warn!(
                "cannot announce a call to `epochctl run`, so a loss of the scope would leave it in \
                 doubt: {error}; upgrade epochctl, and check that its TMPDIR is writable"
            );
        }
        announced.ok()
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
                addressee: self.addressee,
                ..Credentials::default()
            },
        )
    }
}

struct Piped {
    pipes: Arc<Pipes>,
    early: mpsc::Sender<Bytes>,
    front: Front,
    run: Option<RunFolder>,
    /// Cancelled once the client no longer waits for the call.
    over: CancellationToken,
    is_admitted: Arc<AtomicBool>,
}

impl Piped {
    /// The wrapper outlives its client and its grant only for the calls that it has forwarded.
    fn check_wanted(&self) -> Result<(), Failure> {
        let cause = if self.over.is_cancelled() {
            "the client has cancelled the call"
        } else if !self.front.is_alive() {
            "the wrapper was told to end"
        } else if self.run.as_ref().is_some_and(RunFolder::is_lost) {
            "`epochctl run` has lost its scope"
        } else {
            return Ok(());
        };
        Err(Failure::NotSent(cause.into()))
    }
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
            Request::Call(permit) => {
                // In this order, a cancellation either stops the call or waits for its outcome.
                self.is_admitted.store(true, Ordering::SeqCst);
                self.check_wanted()?;
                Some(permit)
            }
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
