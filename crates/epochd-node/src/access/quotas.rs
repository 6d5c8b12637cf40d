//! How many streams and backups a node serves at once.

use epochd_net::quotas::Quota;

/// The most watches on one node. The same number of loss streams is allowed in addition.
pub(crate) const WATCHES_MAX: usize = 10_000;
/// The most streams of batched calls on one node. Further clients make unbatched calls.
const BATCH_STREAMS_MAX: usize = 1_024;
/// The most keepalive streams on one node: two for each connection that it can have.
const KEEPALIVE_STREAMS_MAX: usize = 32_768;
/// The most keepalive streams whose callers have no permission.
const STRANGERS_STREAMS_MAX: usize = 1_024;
/// The most backups that one node sends at once. Each keeps a file open.
pub const BACKUPS_MAX: usize = 16;

/// How many long calls of each kind a node serves at once.
#[derive(Debug)]
pub struct Quotas {
    /// Watch streams.
    pub watches: Quota,
    /// Streams of batched calls.
    pub batch_streams: Quota,
    /// Keepalive streams.
    pub keepalive_streams: Quota,
    /// Keepalive streams whose callers have no permission.
    pub strangers_streams: Quota,
    /// Backups that are being sent.
    pub backups: Quota,
}

impl Quotas {
    pub(crate) fn new() -> Self {
        Self {
            watches: Quota::new(WATCHES_MAX),
            batch_streams: Quota::new(BATCH_STREAMS_MAX),
            keepalive_streams: Quota::new(KEEPALIVE_STREAMS_MAX),
            strangers_streams: Quota::new(STRANGERS_STREAMS_MAX),
            backups: Quota::new(BACKUPS_MAX),
        }
    }
}
