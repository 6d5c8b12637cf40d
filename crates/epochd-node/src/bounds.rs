//! Some bounds are tiny in unit tests and in the simulation, so that a few rows are enough to reach
//! them.
//!
//! The feature `test-util` alone must not shrink them: the system tests' `epochd` is built with it.

#[cfg(feature = "test-util")]
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "test-util")]
static ARE_TINY: AtomicBool = AtomicBool::new(false);

/// Shrinks the bounds of all nodes in this process. Call it before the first one starts.
#[cfg(feature = "test-util")]
pub fn use_tiny_bounds() {
    ARE_TINY.store(true, Ordering::Relaxed);
}

/// Whether the tiny bounds are in use. Without the feature `test-util`, the result is a constant.
#[inline]
pub(crate) fn are_tiny() -> bool {
    #[cfg(feature = "test-util")]
    if ARE_TINY.load(Ordering::Relaxed) {
        return true;
    }
    cfg!(test)
}
