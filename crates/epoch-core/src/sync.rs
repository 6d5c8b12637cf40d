//! Locking, for the two caches of this crate.
//!
//! The locks are the standard library's. With the locks of `parking_lot`, the public
//! `CachedVerifier` and `ProofVerifier` would not be `RefUnwindSafe`.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks the mutex and ignores poisoning, so that one thread's panic does not fail every later
/// verification.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
