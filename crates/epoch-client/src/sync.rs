//! Locking, and clean-up from `Drop`.
//!
//! The locks are the standard library's, because this crate runs in forked Python children.
//! `parking_lot` queues the waiters of all its locks in one table for the process. A fork can copy
//! that table while it is locked, and even the child's new locks could then hang.

use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks the mutex and ignores poisoning: every value that this crate locks is valid between any
/// two statements.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `cleanup` in the background, and logs `failure` if it fails. Outside a tokio runtime it
/// does nothing: the cluster's time-outs clean up instead.
pub(crate) fn spawn_cleanup<T, E: Display>(
    failure: &'static str,
    cleanup: impl Future<Output = Result<T, E>> + Send + 'static,
) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(async move {
            if let Err(error) = cleanup.await {
                tracing::debug!(%error, "{failure}");
            }
        });
    }
}
