//! Defines [`Api`], the context of one request, and the methods with which a handler proposes a
//! command.

use std::sync::Arc;

use axum::http::Extensions;
use epochd_machine::{Command, Outcome};
use epochd_net::connections::{ConnectionHandle, LargeReply};
use epochd_node::{Node, Source, Urgency};

use crate::auth::credential::Credential;
use crate::error::{ApiError, Result, unexpected};

/// The handlers' context: this node, and the caller of one request.
#[derive(Debug, Clone)]
pub struct Api {
    /// The node that serves the request.
    pub node: Arc<Node>,
    /// Whether a follower forwarded the request. Such a request is never forwarded again.
    pub(crate) forwarded: bool,
    /// The token or client certificate that the caller presented.
    pub credential: Credential,
    /// The client's connection. `None` for a forwarded request.
    pub connection: Option<Arc<ConnectionHandle>>,
    /// The connection that the proposer attributes this request's commands to. The proposer serves
    /// connections in turn.
    pub(crate) source: Source,
    pub(crate) large_reply: LargeReply,
    /// Whether a repeated acquire keeps the deadline of its queued wait, instead of restarting it.
    /// It is set when the node itself makes the caller retry, as it does behind a proxy. The wait
    /// would otherwise never time out.
    pub(crate) keeps_wait_deadline: bool,
    /// Whether the call came on a stream of batched calls.
    pub(crate) is_batched: bool,
}

impl Api {
    /// Creates a context without a caller. Each request's context is derived from it.
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
            forwarded: false,
            credential: Credential::None,
            connection: None,
            source: Source::Node,
            large_reply: LargeReply::default(),
            keeps_wait_deadline: false,
            is_batched: false,
        }
    }

    /// Returns the caller's context, which `transport/dispatch.rs` put into the request's
    /// extensions.
    pub fn for_caller(&self, extensions: &Extensions) -> Self {
        extensions.get().unwrap_or(self).clone()
    }

    /// Reserves memory for a reply of many rows. Await it before building the reply.
    pub async fn reserve_large_reply(&self) -> Result<()> {
        // Reserve nothing for an unknown caller, so that it cannot use up the quota. The access check
        // denies that caller later.
        if let Some(connection) = &self.connection
            && let Some(caller) = self.known_caller()
            && !self.large_reply.reserve(connection, caller.as_ref()).await
        {
            return Err(ApiError::unread_replies());
        }
        Ok(())
    }

    /// Replicates and applies a command. A refusal by the state machine becomes the error.
    pub(crate) async fn propose(&self, command: impl Into<Command>) -> Result<Outcome> {
        self.propose_with(command.into(), Urgency::Now).await
    }

    /// Like [`propose`](Self::propose), with a given urgency.
    ///
    /// Invariant: no command enters the log after the removal of its caller's token. A command
    /// checks the token and is queued while it holds the access gate open; changes of access close
    /// that gate.
    pub(crate) async fn propose_with(&self, command: Command, urgency: Urgency) -> Result<Outcome> {
        let outcome = match command {
            Command::RemoveToken(_)
            | Command::PutIdentityRule(_)
            | Command::RemoveIdentityRule(_)
            | Command::GrantPermission(_)
            | Command::RevokePermission(_) => Box::pin(self.change_access(command)).await?,
            _ => {
                let passing = match self.credential.token_hash() {
                    Some(_) => Some(self.node.access_gate.pass().await),
                    None => None,
                };
                self.check_token_still_valid()?;
                let proposer = &self.node.proposer;
                let proposing = proposer.propose_from(self.source, command, urgency);
                drop(passing);
                self.step("commit", proposing).await?
            }
        };
        match outcome {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(outcome),
        }
    }

    /// Proposes a command that may end another caller's access. The proposal runs in its own task,
    /// so that the access gate stays closed even if the operator disconnects.
    pub(crate) async fn change_access(&self, command: Command) -> Result<Outcome> {
        let api = self.clone();
        let changing = tokio::spawn(async move {
            let _closed = api.node.access_gate.close().await;
            api.check_token_still_valid()?;
            if let Command::PutIdentityRule(put) = &command {
                api.check_shared_keys(put).await?;
            }
            let outcome = api.node.proposer.propose(command).await;
            api.node.wake_waiting_calls();
            Ok(outcome?)
        });
        let changed = async { changing.await.unwrap_or_else(|_| Err(ApiError::stopping())) };
        self.step("commit", changed).await
    }

    /// Proposes an operator's command, and returns whether it changed anything.
    pub(crate) async fn operate(&self, command: impl Into<Command>) -> Result<bool> {
        match self.propose(command).await? {
            Outcome::Done { changed } => Ok(changed),
            other => Err(unexpected(&other)),
        }
    }

    /// Runs a long call, and ends it with a refusal when the node stops. If the call were simply
    /// cut off, a proxy would count that as a failure of the node, and avoid the node after its
    /// restart.
    pub(crate) async fn unless_stopping<T>(
        &self,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let ended = self.node.stopping.run_until_cancelled(call).await;
        ended.unwrap_or_else(|| Err(ApiError::stopping()))
    }

    /// Counts an error in the metrics, and returns the result unchanged.
    pub fn count_refusal<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| self.node.metrics.refused(error.reason))
    }
}
