//! [`Api`], the context of one request, and how its handler proposes a command.

use std::sync::Arc;

use axum::http::Extensions;
use epochd_machine::{Command, Format, Outcome};
use epochd_net::connections::{ConnectionHandle, LargeReply};
use epochd_node::{Node, Source, Urgency};

use crate::auth::access::AccessTarget;
use crate::auth::credential::Credential;
use crate::auth::needs::Rpc;
use crate::error::{ApiError, Result, unexpected};

/// The handlers' context: this node, and the caller of one request.
#[derive(Debug, Clone)]
pub struct Api {
    /// The node that serves the request.
    pub node: Arc<Node>,
    /// Whether a follower forwarded the request. Such a request is never forwarded again.
    pub(crate) forwarded: bool,
    /// What the caller has presented.
    pub credential: Credential,
    /// `None` for a forwarded request.
    pub connection: Option<Arc<ConnectionHandle>>,
    /// Whose turn its commands take.
    pub(crate) source: Source,
    pub(crate) large_reply: LargeReply,
    /// Whether an acquire leaves its wait's deadline as it is. Set if the node itself makes the
    /// caller retry, as behind a proxy: the wait would otherwise never time out.
    pub(crate) keeps_wait_deadline: bool,
    /// Whether the call came on a stream of batched calls.
    pub(crate) is_batched: bool,
}

impl Api {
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

    /// The context of a routed request, which `transport/dispatch.rs` has put into its extensions.
    pub fn for_caller(&self, extensions: &Extensions) -> Self {
        extensions.get().unwrap_or(self).clone()
    }

    /// Reserves memory for a reply of many rows. Await it before building the reply.
    pub async fn reserve_large_reply(&self) -> Result<()> {
        // An unknown caller is denied later, and must not use up the quota.
        if let Some(connection) = &self.connection
            && let Some(caller) = self.known_caller()
            && !self.large_reply.reserve(connection, caller.as_ref()).await
        {
            return Err(ApiError::unread_replies());
        }
        Ok(())
    }

    /// Refuses `what` until the cluster's format can store it.
    pub(crate) fn require_format(&self, needed: Format, field: &str, what: &str) -> Result<()> {
        let format = self.node.state.read().format();
        if format >= needed {
            return Ok(());
        }
        let why = format!(
            "{what} needs format {needed}, and this cluster is at format {format}: upgrade every \
             node, and run `epochctl version raise --to {needed}`"
        );
        Err(ApiError::field(field, why))
    }

    /// The same for a new field of an old call. Call it before forwarding, because an older leader would
    /// drop the field and carry out the rest.
    pub(crate) async fn require_format_here(
        &self,
        rpc: Rpc,
        target: AccessTarget<'_>,
        needed: Format,
        field: &str,
        what: &str,
    ) -> Result<()> {
        if self.node.state.read().format() < needed {
            // This node may only be behind.
            Box::pin(self.admit_current(rpc, target, false)).await?;
        }
        self.require_format(needed, field, what)
    }

    /// Replicates and applies a command. A refusal by the state machine becomes the error.
    pub(crate) async fn propose(&self, command: impl Into<Command>) -> Result<Outcome> {
        self.propose_with(command.into(), Urgency::Now).await
    }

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

    /// Proposes a command that may end another caller's access. It has a task of its own, so that the gate
    /// stays closed if the operator hangs up.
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

    /// Ends a long call with a refusal when the node stops. A proxy counts a call that is cut off
    /// as the node's failure, and avoids the node after its restart.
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
