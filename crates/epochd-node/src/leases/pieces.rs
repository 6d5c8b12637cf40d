//! Work on all sessions, waits or lock delays is done a piece at a time. There can be millions, and
//! keepalives need the same locks, threads and connections.

use std::time::Duration;

use epoch_consensus::clock;

use crate::bounds;

/// The rows in one piece of work, or one message. Tiny in tests, so that the simulation needs several.
pub(crate) fn piece_rows() -> usize {
    if bounds::are_tiny() { 2 } else { 4_096 }
}

/// A collection with more rows than this takes too long to free under a lock.
const FREED_IN_PLACE_MAX: usize = 10_000;
const REST_MAX: Duration = Duration::from_millis(50);

/// Frees a collection of about `rows` rows.
pub(crate) fn discard(collection: impl Send + 'static, rows: usize) {
    if rows > FREED_IN_PLACE_MAX {
        epoch_consensus::blocking(move || drop(collection));
    }
}

/// Rests for as long as the piece took that began at the boot time `begun`.
pub(crate) async fn rest(begun: Duration) {
    tokio::time::sleep(clock::boot().saturating_sub(begun).min(REST_MAX)).await;
}
