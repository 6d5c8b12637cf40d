//! Starts the keepalive task on a thread and runtime of its own.
//!
//! Invariant: no keepalive waits for the caller's threads. In the caller's runtime the task would
//! stop whenever the thread that drives I/O and timers is blocked, and a busy worker would lose its
//! lease. So the task has its own connections too.

use std::sync::Arc;
use std::thread;

use tokio::runtime::Builder;

use super::keepalive::KeepaliveTask;
use crate::client::Client;
use crate::session_state::keepalive_handle::KeepaliveHandle;
use crate::session_state::session::SharedSession;

/// The thread's name. Linux allows at most 15 bytes.
const THREAD_NAME: &str = "epoch-keepalive";
/// The log target, which must not change because users' log filters name it.
const LOG_TARGET: &str = "epoch_client::session::keepalive::handle";

pub(super) fn start(client: &Client) -> KeepaliveHandle<Arc<SharedSession>> {
    let (handle, commands) = KeepaliveHandle::new();
    let pool = client.transport().pool();
    let options = client.transport().options.clone();
    if options.connector.is_some() {
        // With a test's in-memory connections, run the task in the current runtime, which owns
        // them.
        tokio::spawn(KeepaliveTask::new(options, pool, commands).run());
        return handle;
    }
    let run = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(async {
            let task = KeepaliveTask::new(options, pool.reconnect(), commands);
            task.run().await;
        }),
        Err(error) => {
            tracing::error!(
                target: LOG_TARGET,
                %error, "no runtime for keepalives: sessions are lost"
            );
            // Create the task only to drop it. Dropping it marks the sessions that are already in
            // its queue as lost.
            drop(KeepaliveTask::new(options, pool, commands));
        }
    };
    let thread = thread::Builder::new().name(THREAD_NAME.to_owned());
    if let Err(error) = thread.spawn(run) {
        tracing::error!(target: LOG_TARGET, %error, "no thread for keepalives: sessions are lost");
    }
    handle
}
