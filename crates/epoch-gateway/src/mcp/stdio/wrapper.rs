//! Sorts a stdio client's messages: fenced calls go through the gate, and the rest to the server.
//!
//! **Invariant:** a cancellation either stops a fenced call before it is sent, or only ends the
//! client's wait. The cancellation is not forwarded to the server, because its tool could still act
//! but would send no result. A call that was sent stays announced to `epochctl run` until the gate
//! has returned. Otherwise `run` could kill the wrapper, and leave the call in doubt.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::BufReader;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use super::block::{Calls, Progress};
use super::front::Front;
use super::piped::Piped;
use super::pipes::{Pipes, read_line};
use super::relay::{self, LEND};
use super::run_folder::{OpenCall, RunFolder};
use crate::addressee::Addressee;
use crate::gate::{Action, Credentials, Gate};
use crate::mcp::cancellation::{Instead, Tasks};
use crate::mcp::message::Message;
use crate::mcp::result::INVALID_REQUEST;
use crate::mcp::tools::Tools;
use crate::mcp::transport::Response;
use crate::mcp::{call, read_barrier, result};
use crate::naming::Block;
use crate::refusal::{self, Refusal};
use crate::settings::{Access, Settings, read_text};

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
    /// The block of the calls that use the certificate file.
    pub(super) block: Block,
    /// The certificate and the block that a relay has sent. They take the place of the file's.
    pub(super) lent: Mutex<Option<(String, Block)>>,
}

impl Wrapper<'_> {
    /// Reads the client's messages to their end, and waits for their answers.
    pub(super) async fn serve(&self) {
        let bytes_max = self.settings.body_bytes_max();
        let mut input = BufReader::new(tokio::io::stdin());
        let mut calls = Calls::default();
        while let Some(line) = read_line(&mut input, bytes_max).await {
            let parsed = match line.len() > bytes_max {
                true => Err(Refusal::too_large(bytes_max)),
                false => Message::parse(&line),
            };
            match parsed {
                Err(_) if line.trim_ascii().is_empty() => {}
                Err(refusal) => {
                    self.gate.report_refusal(&refusal, "message", None).await;
                    self.pipes
                        .to_client(result::malformed(&line, INVALID_REQUEST, &refusal).as_bytes())
                        .await;
                }
                Ok(message) if message.method.as_deref() == Some(LEND) => {
                    self.accept_loan(&message).await;
                }
                Ok(message) if self.tools.fences(&message) => self.start(message, &mut calls),
                // Do not forward the cancellation of a fenced call: the tool could still act, but
                // no result would come.
                Ok(message) if message.cancels.as_ref().is_some_and(|id| calls.cancel(id)) => {}
                Ok(message) => self.pass_unfenced(&message).await,
            }
        }
        self.calls.wait().await;
    }

    async fn accept_loan(&self, message: &Message) {
        let Credentials {
            certificate, block, ..
        } = message.credentials(Credentials::default());
        *self.lent.lock() = certificate.map(|certificate| (certificate, block));
        if !message.id.is_null() {
            let response = relay::lent(&message.id);
            self.pipes.to_client(response.as_bytes()).await;
        }
    }

    /// Forwards a message that needs no fence. If a read has to wait for a barrier, later messages
    /// wait too, so that the server gets all messages in order.
    async fn pass_unfenced(&self, message: &Message) {
        if let Err(refusal) = self.admit(message).await {
            let response = read_barrier::refused(message, &refusal);
            return self.pipes.to_client(&response).await;
        }
        let forwarded = match self.tasks.intercept(message, &self.tools) {
            None => message.bytes.clone(),
            Some(Instead::Ask { question, .. }) => question,
            Some(Instead::Respond(response)) => return self.pipes.to_client(&response).await,
        };
        // Ignore errors: if the server has exited, the wrapper exits too, which the client notices.
        drop(self.pipes.to_server(&forwarded, None).await);
    }

    async fn admit(&self, message: &Message) -> refusal::Result<()> {
        if read_barrier::access(message) == Access::Connect {
            return Ok(());
        }
        let credentials = message.credentials(self.credentials(message)?);
        let wait = self.settings.rule.wait();
        self.gate.admit_read(credentials, wait).await
    }

    /// Starts a fenced call in a task.
    fn start(&self, message: Message, calls: &mut Calls) {
        let (early, mut answered) = mpsc::channel(1);
        let pipes = Arc::clone(&self.pipes);
        let progress = Arc::<Progress>::default();
        let transport = Piped {
            pipes: Arc::clone(&pipes),
            tasks: Arc::clone(&self.tasks),
            early,
            front: self.front,
            run: self.run.clone(),
            progress: Arc::clone(&progress),
        };
        let credentials = self.credentials(&message);
        let action = credentials.and_then(|credentials| self.tools.action(&message, credentials));
        // A library that sends its own certificate keeps track of its own blocks.
        let is_tracked = !message.own.contains_key("certificate");
        let action = calls.begin(message.id.to_string(), action, is_tracked, &progress);
        // Announce the call before the ledger records it. From then until its outcome is stored, a
        // kill would leave a doubt.
        let announcement = action
            .as_ref()
            .ok()
            .and_then(|action| self.announce(action));
        let passing = call::pass(self.gate.clone(), action, message, transport);
        self.calls.spawn(async move {
            let mut passing = Box::pin(passing);
            let (response, is_recorded) = tokio::select! {
                biased;
                () = progress.wait_ended.cancelled() => (None, false),
                Some(response) = answered.recv() => (Some(response), false),
                Response::Message(response) = &mut passing => (Some(response), true),
            };
            progress.wait_ended.cancel();
            if let Some(response) = response {
                progress.record_response(&response);
                pipes.to_client(&response).await;
            }
            // The token was cancelled before this load, and `Piped` stores the flag before it reads
            // the token. So if the flag is not set here, the call will not be sent.
            if !is_recorded && progress.is_admitted.load(Ordering::SeqCst) {
                passing.await;
            }
            drop(announcement);
        });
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
                "cannot announce a call to `epochctl run`, so a loss of the scope would leave it in \
                 doubt: {error}; check that its TMPDIR is writable"
            );
        }
        announced.ok()
    }

    /// The credentials that the wrapper lends to a message. A message with a certificate of its own
    /// belongs to another block.
    fn credentials(&self, message: &Message) -> refusal::Result<Credentials> {
        let mut credentials = Credentials {
            addressee: self.addressee,
            ..Credentials::default()
        };
        if message.own.contains_key("certificate") {
            return Ok(credentials);
        }
        if let Some((certificate, block)) = self.lent.lock().clone() {
            credentials.certificate = Some(certificate);
            credentials.block = block;
        } else if let Some(file) = &self.settings.certificate_file {
            credentials.certificate = Some(read_text(file).map_err(Refusal::uncertified)?);
            credentials.block = self.block.clone();
        }
        Ok(credentials)
    }
}
