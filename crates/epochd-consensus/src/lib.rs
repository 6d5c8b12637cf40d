//! One node's part in Raft, and the only user of openraft.
//!
//! [`Consensus::start`] recovers a data folder. A batch then goes down through [`Consensus::write`]
//! into the log and to the peers. Once it is committed, it is applied to the [`SharedState`], and
//! its outcomes return from that same call. The surrounding node supplies a [`Host`] and a
//! [`Dialer`].
//!
//! openraft replicates the log, but its timers are off. Elections, heartbeats and leader leases are
//! implemented in this crate, because epochd must survive two things that openraft does not expect:
//! a disk that is silently rolled back, and a flush that takes seconds.
//!
//! # Terms
//!
//! | Term | Meaning |
//! | --- | --- |
//! | leadership | A term and a node id, ordered by term first. openraft can have several leaders in one term, so a term alone names no leader, and is never an epoch. |
//! | vote | openraft's record of the highest leadership that a node supports. It is *committed* once that candidate has won. |
//! | quiet second | The first second after a process starts or its wall clock jumps. It does not grant, campaign, vote or acknowledge. |
//! | silent | Of a leadership: ended for good. The node sends nothing under it, and counts no answer. |
//! | lost | Of a node: its disk lacks a vote or an entry that it had acknowledged. It must be replaced. |
//! | verified | Of a peer's process: it started with all that the peer is known to have acknowledged. |
//! | stuck | Of a leader: its heartbeats reach a quorum, but its entries or lease renewals do not. |
//! | caught up | Of a node: it applies what the leader commits within a moment. Otherwise it is *behind*. |
//! | stalled | Of a follower: it is behind or unreachable, and makes no progress. |
//! | stretched | Of a time-out: extended by the measured round trip and flush time. |
//! | outdated | Of a peer's process: it cannot read the lowest format that this version serves, and is refused. |
//!
//! # Files
//!
//! | Subject | Files | Contents |
//! | --- | --- | --- |
//! | Start | `config.rs`, `host.rs`, `start.rs` | What the node passes in; its callbacks; recovery and wiring. |
//! | The node's calls | `consensus.rs`, `members.rs`, `view.rs`, `status.rs` | Writes and leadership checks; membership changes; term, leader and members; what is known of the peers. |
//! | Decisions, without I/O | `protocol.rs`, `protocol/voters.rs`, `shared_protocol.rs` | The peers' statuses; what a quorum is; the lock that gives the protocol its time. |
//! | Elections | `protocol/election.rs`, `protocol/votes.rs`, `protocol/following.rs` | When a node campaigns; when it has won; the leader's lease at a follower. |
//! | Leading | `protocol/leading.rs`, `protocol/stuck.rs` | When a leadership ends; a leader that cannot replicate. |
//! | Time | `timing.rs`, `clock.rs`, `protocol/time.rs`, `protocol/clocks.rs` | Every time-out, with the inequalities between them; the two clocks; the quiet second; agreement of the voters' clocks. |
//! | Slow disks and links | `protocol/pace.rs`, `protocol/flushes.rs`, `protocol/samples.rs` | Stretched time-outs; this disk's flush time; a window of measurements. |
//! | Rolled-back disks | `protocol/rollback.rs`, `storage/peers_file.rs` | Detecting lost peers; storing what they have acknowledged. |
//! | Raft's messages | `peers/client.rs`, `peers/link.rs`, `peers/service.rs`, `peers/identity.rs`, `peers/grpc_status.rs` | openraft's network interface; sending; receiving; checking the sender; errors for the peer. |
//! | Connections | `peers/network.rs`, `peers/streams.rs`, `peers/connect_tries.rs`, `peers/reconnect.rs` | One for each kind of traffic; reusing streams; detecting a failure to connect; retrying. |
//! | Addresses | `addresses.rs`, `addresses/book.rs`, `addresses/directory.rs`, `addresses/news.rs`, `addresses/file.rs` | Finding peers that have moved; records and moves; which address is called; what pings say of them; storing them. |
//! | Pings | `peers/ping.rs`, `peers/gossip.rs`, `peers/reports.rs`, `peers/outages.rs`, `peers/outdated.rs` | Sending and answering; handshakes and state hashes; status reports; logging failures; refusing outdated peers. |
//! | Followers | `protocol/catch_up.rs`, `protocol/links.rs`, `peers/progress.rs`, `peers/stalled.rs` | Whether they are caught up; whether they reach each other; their last progress; reporting those that make none. |
//! | Snapshot transfer | `peers/snapshot_send.rs`, `peers/snapshot_receive.rs`, `peers/snapshot_inbox.rs`, `peers/snapshot_fetch.rs` | Sending; receiving; the partial one; fetching one before Raft starts. |
//! | What openraft 0.9 lacks | `openraft_09/` | One file each: pre-vote, heartbeats that wait for no disk, stepping down, leader transfer, delayed commit notices, a bounded log probe, and initializing after a vote. |
//! | The log | `storage/log.rs`, `storage/log_status.rs`, `storage/idle_probe.rs` | openraft's log storage; what is flushed and committed; probing an idle disk. |
//! | Snapshots | `storage/snapshots.rs`, `storage/stored_snapshot.rs`, `storage/retention.rs`, `storage/background.rs`, `storage/backup.rs` | The folder; one file; when to snapshot and purge; the thread that writes them and the state cache; online backups. |
//! | The data folder | `storage/folder_owner.rs`, `storage/json_file.rs`, `storage/replay.rs`, `storage/restored_folder.rs` | Which node owns it; its small files; applying its log offline; writing one from a backup. [`offline`] exports these. |
//! | The state | `state/machine.rs`, `state/apply.rs`, `state/shared.rs`, `state/hashes.rs` | openraft's apply loop; applying one entry; the lock; detecting divergence. |
//! | Types | `types.rs`, `type_config.rs`, `wire.rs`, `wire/forms.rs` | Votes, log ids and members; openraft's type parameters; encoding; the layout of the bytes. |
//! | The machine | `os.rs`, `platform.rs` | Threads and randomness, which the simulation replaces; Linux and macOS. |
//! | Testing | `drills.rs`, `planted.rs`, `inspection.rs`, `test_node.rs` | Injected faults; `plant!`, which plants a bug in one line; what the simulation sees; fixtures. |
//!
//! # Architecture invariants
//!
//! The file named after each invariant begins with the reason for it.
//!
//! - The protocol is pure: messages and the time go in, and decisions come out (`protocol.rs`).
//! - A node leads only by winning an election in this process (`types.rs`).
//! - A node takes no part in Raft during its quiet second (`protocol/time.rs`).
//! - A leader without a quorum for [`timing::SILENCE_AFTER`] falls silent (`protocol/leading.rs`).
//! - A peer's messages count only after its process is verified (`protocol/rollback.rs`).
//! - A message's sender is the node in the connection's TLS certificate (`peers/identity.rs`).
//! - A wrong address reaches nobody (`addresses.rs`), and an old one never wins (`addresses/book.rs`).
//! - Heartbeats, pings and reads wait for no disk (`openraft_09/heartbeat_worker.rs`).
//! - Persist, then answer. A failure to persist ends the process (`storage/log.rs`).
//! - A commit index is a flushed entry of the present leader (`storage/log_status.rs`).
//! - The log is purged only below the earlier of two complete snapshots (`storage/retention.rs`).
//! - [`Host::saving`] can flush the history before a state is stored (`storage/background.rs`).
#![expect(clippy::result_large_err, reason = "openraft's own error types")]

mod addresses;
pub mod clock;
mod config;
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
mod type_config;
mod types;
mod view;
mod wire;

pub use addresses::file::fuzz_address_file;
pub use config::{Bootstrap, Config, Storage};
pub use consensus::{CommitError, Consensus, GROUP};
pub use host::{Dialer, Host};
#[cfg(feature = "test-util")]
pub use inspection::{AppliedEntry, Inspection};
pub use members::{ChangeError, ReplicationProgress};
pub use openraft_09::leader_transfer::{HandOverError, NoSuccessor};
#[cfg(feature = "test-util")]
pub use os::Simulated;
pub use os::{Worker, blocking};
pub use peers::connect_tries::ConnectTries;
pub use peers::identity::Sender;
pub use peers::network::{PEER_MESSAGE_BYTES_MAX, PEER_WINDOW_BYTES, Traffic};
pub use peers::outdated::OutdatedPeer;
pub use peers::reports::KeyReport;
pub use peers::service::PeerServer;
pub use peers::streams::PeerStreams;
pub use protocol::CannotLead;
pub use protocol::clocks::{ClockAgreement, TimeEstimate};
pub use protocol::voters::Voters;
pub use start::{StartError, Tasks};
pub use state::shared::{SharedState, StateRead};
pub use status::Figures;
pub use storage::backup::BackupError;
pub use storage::stored_snapshot::StoredSnapshot;
pub use types::{Addresses, Member};
pub use view::{ClusterView, ViewChanges};
pub use wire::{WireError, fuzz_peer_message};

/// Access to the data folder of a node that is not running.
pub mod offline {
    pub use crate::addresses::file::{AddressFileError, StoredAddresses};
    pub use crate::storage::folder_owner::{OwnerError, check_owner, has_been_served};
    pub use crate::storage::json_file::JsonFileError;
    pub use crate::storage::peers_file::{PeersFileError, remembered_loss};
    pub use crate::storage::replay::{Replay, describe_log_id, describe_vote};
    pub use crate::storage::restored_folder::{BeginError, voters_of, write_restored_folder};
}
