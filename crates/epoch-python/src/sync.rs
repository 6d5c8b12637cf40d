//! Locking.
//!
//! The locks are the standard library's, because this code runs in forked children. `parking_lot`
//! queues all waiters of a process in one table, which a fork can copy while it is locked.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks the mutex and ignores poisoning: every value that this crate locks is valid between any
/// two statements.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
