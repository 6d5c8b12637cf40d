//! What consensus needs from the node around it.

use std::fmt::Debug;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::{State, StateEvent};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::ConnectTries;

/// The node's callbacks. Only `saving` may block: the others run inside the apply loop or the log's
/// thread.
pub trait Host: Debug + Send + Sync {
    /// Called after the entry at `index` is applied, while the state is still locked. `is_replay`
    /// is true if the entry was already in the log when this process started.
    fn applied(&self, index: u64, events: Vec<StateEvent>, is_replay: bool);

    /// Called when the state continues from a snapshot at `index`. The events up to that index are
    /// not known.
    fn skipped_to(&self, index: u64, state: &State);

    /// Called when a background thread is about to store a state. The host must now flush to disk the
    /// data that it has derived from events, because a restart replays only the entries after that
    /// state.
    fn saving(&self);

    /// Called after entries were flushed to the log, with the time that took.
    fn flushed(&self, took: Duration);

    /// Ends the process, because continuing would violate a guarantee.
    fn stop(&self, why: &str) -> !;
}

/// Connects to other nodes. The listener at the other end names this node as the
/// [`Sender`](crate::Sender) of each request.
pub trait Dialer: Debug + Send + Sync {
    /// Returns a channel that connects on first use, and accepts only `node` at the other end. The
    /// channel must record each connection attempt in `tries`.
    fn dial(&self, node: NodeId, endpoint: Endpoint, tries: ConnectTries) -> Channel;

    /// Returns the reason if a call failed because one side did not accept the other's identity.
    fn refusal(&self, status: &Status) -> Option<String>;
}
