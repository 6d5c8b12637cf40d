//! Starting the keepalive task, and sending it commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use epoch_core::SessionId;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;

use super::KeepaliveTask;
use crate::client::Client;
use crate::loss::Loss;
use crate::session::shared::SharedSession;

/// Linux allows 15 bytes.
const THREAD_NAME: &str = "epoch-keepalive";

/// A handle to a client's keepalive task.
#[derive(Debug, Clone)]
pub(in crate::session) struct KeepaliveHandle {
    commands: mpsc::UnboundedSender<KeepaliveCommand>,
    /// Whether the last keepalive was denied. This is for all sessions, because they share one
    /// token.
    denied: Arc<AtomicBool>,
}

#[derive(Debug)]
pub(super) enum KeepaliveCommand {
    Track(Arc<SharedSession>),
    Forget(SessionId),
    Wake(SessionId),
}

impl KeepaliveHandle {
    /// Starts the task on a thread and runtime of its own. In the caller's runtime it would stop
    /// whenever the thread that drives I/O and timers is blocked.
    pub(in crate::session) fn start(client: &Client) -> Self {
        // Bounded by the number of sessions: a few commands for each.
        let (commands, receiver) = mpsc::unbounded_channel();
        let (pool, options) = (
            client.transport().pool(),
            client.transport().options.clone(),
        );
        if options.connector.is_some() {
            // A test's connections stay in the runtime that made them.
            tokio::spawn(KeepaliveTask::new(options, pool, receiver).run());
        } else {
            let run = move || match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(async {
                    KeepaliveTask::new(options, pool.reconnect(), receiver)
                        .run()
                        .await;
                }),
                Err(error) => {
                    tracing::error!(%error, "no runtime for keepalives: sessions are lost");
                    drop(KeepaliveTask::new(options, pool, receiver));
                }
            };
            let thread = thread::Builder::new().name(THREAD_NAME.to_owned());
            if let Err(error) = thread.spawn(run) {
                tracing::error!(%error, "no thread for keepalives: sessions are lost");
            }
        }
        let denied = Arc::default();
        Self { commands, denied }
    }

    pub(in crate::session) fn is_running(&self) -> bool {
        !self.commands.is_closed()
    }

    pub(in crate::session) fn set_denied(&self, denied: bool) {
        self.denied.store(denied, Ordering::Relaxed);
    }

    pub(in crate::session) fn is_denied(&self) -> bool {
        self.denied.load(Ordering::Relaxed)
    }

    pub(in crate::session) fn track(&self, session: &Arc<SharedSession>) {
        self.send(KeepaliveCommand::Track(Arc::clone(session)));
    }

    pub(in crate::session) fn forget(&self, id: SessionId) {
        self.send(KeepaliveCommand::Forget(id));
    }

    /// Reschedules a session that may now have something due earlier.
    pub(in crate::session) fn wake(&self, id: SessionId) {
        self.send(KeepaliveCommand::Wake(id));
    }

    fn send(&self, command: KeepaliveCommand) {
        // If the task has ended, nothing can keep a new session alive.
        if let Err(SendError(KeepaliveCommand::Track(session))) = self.commands.send(command) {
            session.lose(Loss::Lapsed);
        }
    }
}
