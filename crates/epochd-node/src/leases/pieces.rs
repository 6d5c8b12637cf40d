//! When all sessions, waits or lock delays must be processed, the work is split into pieces. This
//! file limits the size of a piece.
//!
//! **Invariant: neither the time under a lock nor a message's size grows with the state.** There
//! can be millions of rows, and keepalives need the same locks, threads and connections. One long
//! step would hold them up until live workers lose their leases.

use std::time::Duration;

use epochd_consensus::clock;

use crate::bounds;

/// Returns the number of rows in one piece of work, or in one message. The number is tiny in tests,
/// so that even the simulation's small states need several pieces.
pub(crate) fn piece_rows() -> usize {
    if bounds::are_tiny() { 2 } else { 4_096 }
}

/// A collection with more rows than this takes too long to free under a lock.
const FREED_IN_PLACE_MAX: usize = 10_000;
/// The longest rest between two pieces.
const REST_MAX: Duration = Duration::from_millis(50);

/// Frees a collection of about `rows` rows. A large collection is freed on another thread.
pub(crate) fn discard(collection: impl Send + 'static, rows: usize) {
    if rows > FREED_IN_PLACE_MAX {
        epochd_consensus::blocking(move || drop(collection));
    }
}

/// Sleeps for as long as the last piece of work took, up to [`REST_MAX`], so that other work can
/// run. That piece began at `begun`.
pub(crate) async fn rest(begun: Duration) {
    tokio::time::sleep(clock::boot().saturating_sub(begun).min(REST_MAX)).await;
}
