//! The transport of one fenced call over stdio.
//!
//! A call can wait at the gate for seconds. So just before it is sent, this checks that its client,
//! the front and the grant of `epochctl run` are still there.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use serde_json::Value;
use tokio::sync::mpsc;

use super::block::Progress;
use super::front::Front;
use super::pipes::Pipes;
use super::run_folder::RunFolder;
use crate::gate::Failure;
use crate::mcp::cancellation::Tasks;
use crate::mcp::transport::{Request, Response, Transport};

pub(super) struct Piped {
    pub(super) pipes: Arc<Pipes>,
    pub(super) tasks: Arc<Tasks>,
    /// A channel for an early response to the client. The response names the call's task, and is
    /// sent while the call goes on.
    pub(super) early: mpsc::Sender<Bytes>,
    pub(super) front: Front,
    pub(super) run: Option<RunFolder>,
    pub(super) progress: Arc<Progress>,
}

impl Piped {
    /// Fails if the call is no longer wanted. The wrapper outlives its client and its grant only
    /// for calls that it has already forwarded.
    fn check_wanted(&self) -> Result<(), Failure> {
        let cause = if self.progress.wait_ended.is_cancelled() {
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
    type Rejection = !;

    async fn exchange(
        &mut self,
        request: Request<'_>,
        _: &Value,
        message: Bytes,
    ) -> Result<Response<Self::Rejection>, Failure> {
        let permit = match request {
            Request::Call(permit) => {
                // Set the flag before checking for cancellation. In this order, a cancellation
                // either stops the call or waits for its outcome.
                self.progress.is_admitted.store(true, Ordering::SeqCst);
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

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    async fn answer_early(&mut self, response: Bytes) {
        drop(self.early.send(response).await);
    }
}
