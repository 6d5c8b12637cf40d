//! Sorts a stdio client's messages: fenced calls go through the gate, and the rest to the server.
//!
//! **Invariant:** a cancellation either stops a fenced call before it is sent, or only ends the
//! client's wait. The cancellation is not forwarded to the server, because its tool could still act
//! but would send no result. A call that was sent stays announced to `epochctl run` until the gate
//! has returned. Otherwise `run` could kill the wrapper, and leave the call in doubt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::HeaderMap;
use tokio::io::BufReader;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::LOG_TARGET;
use super::front::Front;
use super::piped::Piped;
use super::pipes::{Pipes, read_line};
use super::run_folder::{OpenCall, RunFolder};
use crate::addressee::Addressee;
use crate::gate::{Action, Credentials, Gate};
use crate::mcp::cancellation::{Instead, Tasks};
use crate::mcp::message::Message;
use crate::mcp::tools::Tools;
use crate::mcp::transport::Response;
use crate::mcp::{call, read_barrier, result};
use crate::refusal::{self, Refusal};
use crate::settings::{Settings, read_text};

/// The time allowed for a call's two ledger commits. `epochctl run` spares the wrapper for this
/// long, in addition to the call's wait and time-out.
const COMMITS_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Wrapper<'a> {
    pub(super) settings: &'a Settings,
    pub(super) gate: Arc<Gate>,
    pub(super) tools: Tools,
    pub(super) addressee: Addressee,
    pub(super) pipes: Arc<Pipes>,
    pub(super) calls: TaskTracker,
    pub(super) tasks: Arc<Tasks>,
    pub(super) front: Front,
    pub(super) run: Option<RunFolder>,
}

impl Wrapper<'_> {
    /// Reads the client's messages to their end, and waits for their answers.
    pub(super) async fn serve(&self) {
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
                    self.gate.report_refusal(&refusal, "message", None).await;
                    self.pipes
                        .to_client(result::malformed(&line, &refusal).as_bytes())
                        .await;
                }
                Ok(message) if self.tools.fences(&message) => {
                    let id = message.id.to_string();
                    let wait_ended = self.start(message);
                    running.insert(id, wait_ended);
                }
                Ok(message) => match message.cancels.as_ref().and_then(|id| running.get(id)) {
                    // Do not forward the cancellation: the tool could still act, but no result
                    // would come.
                    Some(call) => call.cancel(),
                    None => self.pass_unfenced(&message).await,
                },
            }
        }
        self.calls.wait().await;
    }

    /// Forwards a message that needs no fence. If a read has to wait for a barrier, later messages
    /// wait too, so that the server gets all messages in order.
    async fn pass_unfenced(&self, message: &Message) {
        let wait = self.settings.rule.wait();
        if let Some(file) = &self.settings.certificate_file
            && let Err(refusal) = read_barrier::admit(&self.gate, message, file, wait).await
        {
            let response = read_barrier::refused(message, &refusal);
            return self.pipes.to_client(&response).await;
        }
        let forwarded = match self.tasks.intercept(message, &self.tools) {
            None => message.bytes.clone(),
            Some(Instead::Ask(question)) => question,
            Some(Instead::Respond(response)) => return self.pipes.to_client(&response).await,
        };
        // Ignore errors: if the server has exited, the wrapper exits too, which the client notices.
        drop(self.pipes.to_server(&forwarded, None).await);
    }

    /// Starts a fenced call in a task. The token is cancelled once the client no longer waits for
    /// it: because it has its response, or has cancelled the call.
    fn start(&self, message: Message) -> CancellationToken {
        let (early, mut answered) = mpsc::channel(1);
        let pipes = Arc::clone(&self.pipes);
        let wait_ended = CancellationToken::new();
        let is_admitted = Arc::new(AtomicBool::new(false));
        let transport = Piped {
            pipes: Arc::clone(&pipes),
            tasks: Arc::clone(&self.tasks),
            early,
            front: self.front,
            run: self.run.clone(),
            wait_ended: wait_ended.clone(),
            is_admitted: Arc::clone(&is_admitted),
        };
        let action = self.action(&message);
        // Announce the call before the ledger records it. From then until its outcome is stored, a
        // kill would leave a doubt.
        let announcement = action
            .as_ref()
            .ok()
            .and_then(|action| self.announce(action));
        let passing = call::pass(self.gate.clone(), action, message, transport);
        let token = wait_ended.clone();
        self.calls.spawn(async move {
            let mut passing = Box::pin(passing);
            let (response, is_recorded) = tokio::select! {
                biased;
                () = wait_ended.cancelled() => (None, false),
                Some(response) = answered.recv() => (Some(response), false),
                Response::Message(response) = &mut passing => (Some(response), true),
            };
            wait_ended.cancel();
            if let Some(response) = response {
                pipes.to_client(&response).await;
            }
            // The token was cancelled before this load, and `Piped` stores the flag before it reads
            // the token. So if the flag is not set here, the call will not be sent.
            if !is_recorded && is_admitted.load(Ordering::SeqCst) {
                passing.await;
            }
            drop(announcement);
        });
        token
    }

    /// If this wrapper runs under `epochctl run`, asks `run` not to kill the wrapper during the
    /// action.
    fn announce(&self, action: &Action) -> Option<OpenCall> {
        let limit = action.wait.saturating_add(action.timeout);
        let announced = self
            .run
            .as_ref()?
            .announce(limit.saturating_add(COMMITS_WITHIN));
        if let Err(error) = &announced {
            tracing::warn!(
                target: LOG_TARGET,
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
            &HeaderMap::new(),
        )
    }
}
