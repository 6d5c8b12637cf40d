//! One node's part in Raft, and the only user of openraft.
//!
//! [`Consensus::start`] recovers a data folder. A batch then goes down through [`Consensus::write`]
//! into the log and to the peers. Once it is committed, it is applied to the [`SharedState`], and its
//! outcomes return from that same call. The node around it is a [`Host`] and a [`Dialer`].
//!
//! - `protocol`: who may lead, vote and campaign, the clocks, and rollback detection. It does no I/O.
//! - [`timing`]: every time-out, and the inequalities between them.
//! - `peers`: messages to and from the other nodes.
//! - `wire`: the bytes of Raft's values.
//! - `storage`: the log, snapshots, and the small files of a data folder.
//! - `state`: applying committed entries.
//! - `openraft_09`: what openraft 0.9 lacks.
//!
//! Architecture invariant: a node leads only by winning an election in this process. It sends no
//! Raft message in its quiet second. Once no quorum has acknowledged a leadership for
//! [`timing::SILENCE_AFTER`], it sends nothing more in it, and counts no answer.
#![expect(clippy::result_large_err, reason = "openraft's own error types")]

pub mod clock;
mod consensus;
pub mod drills;
mod host;
#[cfg(feature = "test-util")]
mod inspection;
mod members;
mod openraft_09;
mod os;
mod peers;
mod planted;
mod platform;
mod protocol;
mod shared_protocol;
mod start;
mod state;
mod status;
mod storage;
#[cfg(test)]
mod test_node;
pub mod timing;
mod types;
mod view;
mod wire;

pub use consensus::{CommitError, Consensus, GROUP};
pub use host::{Dialer, Host};
#[cfg(feature = "test-util")]
pub use inspection::{AppliedEntry, EntryId, Inspection};
pub use members::{Addresses, ChangeError, ReplicationProgress};
pub use openraft_09::leader_transfer::{HandOverError, NoSuccessor};
#[cfg(feature = "test-util")]
pub use os::Simulated;
pub use os::{Worker, blocking};
pub use peers::attempts::Attempts;
pub use peers::identity::Sender;
pub use peers::network::{PEER_MESSAGE_BYTES_MAX, PEER_WINDOW_BYTES, Traffic};
pub use peers::reports::KeyReport;
pub use peers::service::PeerServer;
pub use peers::streams::PeerStreams;
pub use protocol::CannotLead;
pub use protocol::clocks::{ClockAgreement, TimeEstimate};
pub use protocol::voters::Voters;
pub use start::{Bootstrap, Config, StartError, Storage, Tasks};
pub use state::shared::{SharedState, StateRead};
pub use status::Figures;
pub use storage::backup::BackupError;
pub use storage::snapshots::StoredSnapshot;
pub use view::{ClusterView, Member, ViewChanges};
pub use wire::{WireError, fuzz_peer_message};

/// Data folders on which no node runs.
pub mod offline {
    pub use crate::storage::folder_owner::{OwnerError, check_owner, has_been_served};
    pub use crate::storage::json_file::JsonFileError;
    pub use crate::storage::peers_file::{PeersFileError, remembered_loss};
    pub use crate::storage::replay::{Replay, describe_log_id, describe_vote};
    pub use crate::storage::restored_folder::{BeginError, voters_of, write_restored_folder};
}
