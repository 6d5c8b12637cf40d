//! What consensus needs from the node around it.

use std::fmt::Debug;
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::{State, StateEvent};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::Attempts;

/// The node's callbacks. Only `saving` may block: the others run inside the apply loop or the log's
/// thread.
pub trait Host: Debug + Send + Sync {
    /// The entry at `index` was applied. `is_replay` if the log had it when this process started.
    /// The state is locked meanwhile.
    fn applied(&self, index: u64, events: Vec<StateEvent>, is_replay: bool);

    /// The state now continues from a snapshot at `index`: the events up to there are not known.
    fn skipped_to(&self, index: u64, state: &State);

    /// A background thread is about to store a state. The host must now flush what it has derived
    /// from events, because a restart replays only the entries after that state.
    fn saving(&self);

    /// Entries were flushed to the log.
    fn flushed(&self, took: Duration);

    /// Ends the process, because continuing would violate a guarantee.
    fn stop(&self, why: &str) -> !;
}

/// Connects to other nodes. The listener at the other end names this node as the
/// [`Sender`](crate::Sender) of each request.
pub trait Dialer: Debug + Send + Sync {
    /// A channel that connects on first use, and accepts only `node` at the other end. It
    /// connects through `attempts`.
    fn dial(&self, node: NodeId, endpoint: Endpoint, attempts: Attempts) -> Channel;

    /// If a call failed because one side did not accept the other's identity, the reason.
    fn refusal(&self, status: &Status) -> Option<String>;
}
