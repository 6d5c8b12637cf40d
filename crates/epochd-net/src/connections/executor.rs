//! This executor decides which tasks run the calls of one HTTP/2 connection.
//!
//! When a connection breaks, all its calls wake at once. With a task each, 100,000 waiting acquires
//! would be ahead of the heartbeats in the runtime's queue. So beyond [`TASKS_MAX`], the calls
//! share one task, which polls a few of them in each turn.

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::coop;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

/// How many calls of one connection may each have their own task.
const TASKS_MAX: usize = 1_024;

type Call = BoxFuture<'static, ()>;

#[derive(Debug, Clone)]
pub(super) struct CallExecutor {
    tasks: Arc<Semaphore>,
    /// Sends calls to the shared task. That task ends once the connection is closed and its last
    /// call is done.
    others: Arc<OnceLock<mpsc::UnboundedSender<Call>>>,
    /// How many more calls the shared task accepts before the connection counts as crowded.
    room: Arc<Semaphore>,
    crowded: CancellationToken,
}

impl CallExecutor {
    /// Creates an executor that cancels `crowded` if more than `calls_max` calls run at once. The
    /// excess calls still run.
    pub(super) fn new(calls_max: usize, crowded: CancellationToken) -> Self {
        Self {
            tasks: Arc::new(Semaphore::new(TASKS_MAX)),
            others: Arc::default(),
            room: Arc::new(Semaphore::new(calls_max.saturating_sub(TASKS_MAX))),
            crowded,
        }
    }
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        if let Ok(permit) = Arc::clone(&self.tasks).try_acquire_owned() {
            tokio::spawn(call.map(move |_| drop(permit)));
            return;
        }
        let place = Arc::clone(&self.room).try_acquire_owned();
        if place.is_err() {
            self.crowded.cancel();
        }
        let others = self.others.get_or_init(spawn_shared_task);
        // Sending fails only while the runtime shuts down.
        drop(others.send(call.map(move |_| drop(place)).boxed()));
    }
}

fn spawn_shared_task() -> mpsc::UnboundedSender<Call> {
    let (sender, calls) = mpsc::unbounded_channel();
    tokio::spawn(UnboundedReceiverStream::new(calls).for_each_concurrent(None, within_budget));
    sender
}

/// Charges each poll of `call` to the task's budget for this turn.
fn within_budget(mut call: Call) -> impl Future<Output = ()> {
    poll_fn(move |cx| {
        // If the budget is used up, wake at once. tokio would defer the wake-up, but
        // `FuturesUnordered` yields only for a future that wakes immediately.
        if !coop::has_budget_remaining() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(coop::poll_proceed(cx)).made_progress();
        call.poll_unpin(cx)
    })
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_while_the_calls_of_a_broken_connection_end() {
        const CALLS: usize = 20 * TASKS_MAX;
        let executor = CallExecutor::new(CALLS, CancellationToken::new());
        let broken = CancellationToken::new();
        let [begun, ended] = [(); 2].map(|()| Arc::new(Semaphore::new(0)));
        for _ in 0..CALLS {
            let begun = Arc::clone(&begun);
            let broken = broken.clone();
            let ended = Arc::clone(&ended);
            executor.execute(async move {
                begun.add_permits(1);
                broken.cancelled().await;
                ended.add_permits(1);
            });
        }
        let all = u32::try_from(CALLS).unwrap();
        drop(begun.acquire_many(all).await);
        drop(executor);
        broken.cancel();
        let seen = Arc::clone(&ended);
        let bystander = tokio::spawn(async move { seen.available_permits() });
        assert!(bystander.await.unwrap() < 2 * TASKS_MAX);
        drop(ended.acquire_many(all).await);
    }
}
