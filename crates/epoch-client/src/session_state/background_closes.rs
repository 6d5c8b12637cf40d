//! The closes that a client runs for dropped sessions and abandoned opens.
//!
//! Each such session may hold a scope. A process that exits before the close leaves it held for a TTL.

use std::collections::VecDeque;
use std::sync::Mutex;

use tokio::sync::watch;

use crate::error::Error;
use crate::sync::{lock, spawn_cleanup};

/// One channel for each close, oldest first. It carries the failure, and closes when the task ends.
#[derive(Debug, Default)]
pub(crate) struct BackgroundCloses(Mutex<VecDeque<watch::Receiver<Option<Error>>>>);

impl BackgroundCloses {
    /// As [`spawn_cleanup`].
    pub(crate) fn spawn<T>(
        &self,
        failure: &'static str,
        close: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) {
        let (report, outcome) = watch::channel(None);
        {
            let mut closes = lock(&self.0);
            // Every close has a deadline, so the oldest bounds the queue.
            while closes.front().is_some_and(|oldest| !is_running(oldest)) {
                closes.pop_front();
            }
            closes.push_back(outcome);
        }
        spawn_cleanup(failure, async move {
            let closed = close.await;
            report.send_replace(closed.as_ref().err().cloned());
            closed
        });
    }

    /// Waits for the closes that run at this call, and returns their first failure.
    pub(crate) fn finished(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let mut running = lock(&self.0).clone();
        running.retain(is_running);
        async move {
            let mut failure = None;
            for mut outcome in running {
                while outcome.changed().await.is_ok() {}
                failure = failure.or_else(|| outcome.borrow().clone());
            }
            failure.map_or(Ok(()), Err)
        }
    }
}

fn is_running(outcome: &watch::Receiver<Option<Error>>) -> bool {
    outcome.has_changed().is_ok()
}
