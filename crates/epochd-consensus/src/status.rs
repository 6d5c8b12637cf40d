//! Queries about this node and its peers, and setters for what this node reports in pings.
//!
//! Invariant: nothing here contacts a peer, reads the disk, or waits for openraft's core. All
//! answers come from memory, so the status is available during the outage that it must explain.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::raft::{Disk, DiskSpace, HistoryFinding, LostPeriod, OverdueBackup, TlsValidity};
use epochd_machine::{Format, Leadership, Readable};

use crate::timing::FLUSH_HANGS_AFTER;
use crate::{CannotLead, Consensus, KeyReport, OutdatedPeer, StoredSnapshot, TimeEstimate, clock};

/// This binary's version. All crates of the workspace have the same version.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The figures about consensus that the metrics show.
#[derive(Debug, Clone, Copy)]
pub struct Figures {
    /// The log index of the newest snapshot.
    pub snapshot: Option<u64>,
    /// The log index of the state cache. Until this process first saves the cache, it is the index
    /// that the process started from. Metrics, log lines and the data folder call the state cache
    /// the checkpoint.
    pub checkpoint: Option<u64>,
    /// The index up to which the log is purged.
    pub purged: Option<u64>,
    /// How many followers this node, as leader, finds stalled.
    pub stalled: usize,
}

impl Consensus {
    /// Whether this node may still act under its own `leadership`. Once it may not, the caller must
    /// [step down](Self::step_down).
    pub fn may_lead(&self, leadership: Leadership) -> bool {
        self.protocol().may_lead(leadership)
    }

    /// Records whether a majority has acknowledged the lease renewals sent at the boot time `sent`.
    pub fn on_renewals(&self, leadership: Leadership, sent: Duration, has_majority: bool) {
        self.protocol().on_renewals(leadership, sent, has_majority);
    }

    /// Whether this node leads and cannot replicate, or has just given up such a leadership.
    pub fn is_stuck(&self) -> bool {
        self.protocol().is_stuck()
    }

    /// Returns the peers to which `node` cannot open a new connection. `node` may be this node or a
    /// reachable peer.
    pub fn cannot_connect(&self, node: NodeId) -> Vec<NodeId> {
        let is_reachable = self.is_reachable(node);
        let reports = self.peers.reports.lock();
        match reports.last_answer(node) {
            _ if node == self.identity.me => reports.cannot_connect.clone(),
            Some(answer) if is_reachable => answer.cannot_connect.clone(),
            _ => Vec::new(),
        }
    }

    /// Extends a time-out that waits for round trips and flushes. The extension depends on how long
    /// they currently take.
    pub fn stretch(&self, time_out: Duration) -> Duration {
        self.protocol().stretch(time_out)
    }

    /// The least time that a commit spends on the network and the disk.
    pub fn least_commit_time(&self) -> Duration {
        self.protocol().least_commit_time()
    }

    /// The round trip to a reachable peer.
    pub fn round_trip_to(&self, peer: NodeId) -> Option<Duration> {
        self.protocol().round_trip_to(peer)
    }

    /// Returns how long a flush usually takes on this node, or on a reachable peer.
    pub fn usual_flush_of(&self, node: NodeId) -> Option<Duration> {
        let is_current = node == self.identity.me || self.is_reachable(node);
        self.last_known_flush_of(node).filter(|_| is_current)
    }

    fn last_known_flush_of(&self, node: NodeId) -> Option<Duration> {
        if node == self.identity.me {
            let now = clock::boot();
            let of_log = self.peers.log.flushes().usual_time(now);
            return of_log.max(self.snapshots.hangs_for(now));
        }
        let reported = self.peers.reports.lock().last_answer(node)?.usual_flush_us;
        reported.map(Duration::from_micros)
    }

    /// Whether this process is in its quiet second.
    pub fn is_quiet(&self) -> bool {
        self.protocol().is_quiet()
    }

    /// Restarts the quiet second and discards the known time, after a rollback of the machine.
    pub fn restart_quiet_second(&self) {
        self.protocol().restart_quiet_second();
    }

    /// This node's estimate of real time.
    pub fn time(&self) -> TimeEstimate {
        self.protocol().time()
    }

    /// How many milliseconds each peer's clock is ahead of this node's.
    pub fn peers_ahead_ms(&self) -> BTreeMap<NodeId, i64> {
        self.protocol().peers_ahead_ms()
    }

    /// Returns why this node is lost, if its disk was wiped or rolled back.
    pub fn own_loss(&self) -> Option<String> {
        self.protocol().rollback.own_loss().map(str::to_owned)
    }

    /// Whether a peer has lost what it had acknowledged.
    pub fn is_lost(&self, peer: NodeId) -> bool {
        self.protocol().rollback.is_lost(peer)
    }

    /// Whether a peer has answered a ping recently, and is not lost.
    pub fn is_reachable(&self, peer: NodeId) -> bool {
        self.protocol().is_reachable(peer)
    }

    /// Whether a peer has answered a ping since the boot time `since`, and is not lost.
    pub fn answered_since(&self, peer: NodeId, since: Duration) -> bool {
        self.protocol().answered_since(peer, since)
    }

    /// Whether a majority of the voters, this node included, is reachable and may vote.
    pub fn reaches_quorum(&self) -> bool {
        self.protocol().reaches_quorum()
    }

    /// Whether `peer` could lead now, judged by an answer that arrived at `since` or later.
    ///
    /// # Errors
    /// Returns the reason why the peer could not lead.
    pub fn could_lead(&self, peer: NodeId, since: Duration) -> Result<(), CannotLead> {
        self.protocol().could_lead(peer, since)
    }

    /// Sets what this node reports about its signing keys.
    pub fn set_key_report(&self, keys: KeyReport) {
        self.peers.reports.lock().keys = keys;
    }

    /// Returns a node's report on its keys. For a peer, the report is from its last answer to a ping.
    pub fn key_report(&self, node: NodeId) -> Option<KeyReport> {
        let reports = self.peers.reports.lock();
        if node == self.identity.me {
            return Some(reports.keys);
        }
        reports.last_answer(node).map(|answer| KeyReport {
            signs: !answer.cannot_sign,
            is_unwritable: answer.keys_unwritable,
        })
    }

    /// Whether another member that can sign certificates has answered a ping since the boot time
    /// `since`. A node signs only the grants that it has applied, so a node that is lost, or that
    /// applies no new entries, does not count.
    pub fn a_peer_signs(&self, since: Duration) -> bool {
        self.other_members().into_keys().any(|peer| {
            self.answered_since(peer, since)
                && self.key_report(peer).is_some_and(|keys| keys.signs)
                && !self.is_left_behind(peer)
        })
    }

    /// Whether a follower applies no new entries: it is stalled, or its disk hangs.
    ///
    /// The disk is checked too, because each new leader needs time to detect the stall again. The
    /// leader itself is never behind: nothing commits without its flush.
    pub fn is_left_behind(&self, node: NodeId) -> bool {
        let hangs = self.last_known_flush_of(node) >= Some(FLUSH_HANGS_AFTER);
        let leads = || self.leader().is_some_and(|(leader, _)| leader == node);
        self.is_stalled(node) || hangs && !leads()
    }

    /// Whether this node, or a reachable peer, follows the leader so closely that a quorum could rely
    /// on it without waiting.
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        let follows = match node == self.identity.me {
            true => self.protocol().is_caught_up(),
            // Go by the peer's own report, because only that peer knows what it has applied.
            false => self.is_reachable(node) && self.peers.reports.lock().is_caught_up(node),
        };
        follows && !self.is_left_behind(node)
    }

    /// Returns the voters that `peer` cannot reach, although both they and `peer` follow the leader.
    pub fn cannot_reach(&self, peer: NodeId) -> Vec<NodeId> {
        let mut voters = Vec::from(self.protocol().unreached_by(peer).unwrap_or_default());
        voters.retain(|voter| self.is_caught_up(peer) && self.is_caught_up(*voter));
        voters
    }

    /// Returns a running voter with which this process has not had contact in both directions yet,
    /// if there is one.
    pub fn awaited_link(&self) -> Option<NodeId> {
        self.protocol().awaited_link()
    }

    /// Returns the refusal of a member whose program is too old, if there is one.
    pub fn outdated_member(&self) -> Option<OutdatedPeer> {
        let mut members = self.other_members().into_keys();
        members.find_map(|peer| self.peers.outdated.check_receiver(peer).err())
    }

    /// Whether a peer has told this node that it was removed. A removed node cannot learn this from
    /// its own log, which ends before the removal.
    pub fn was_removed(&self) -> bool {
        self.peers.outages.show_removal()
    }

    /// Sets the free space that this node reports for one of its disks.
    pub fn set_disk_space(&self, space: DiskSpace) {
        let disks = &mut self.peers.reports.lock().disks;
        match disks.iter_mut().find(|known| known.disk == space.disk) {
            Some(known) => *known = space,
            None => disks.push(space),
        }
    }

    /// Returns the free space on the disks of this node, or of a reachable peer.
    pub fn disk_space(&self, node: NodeId) -> Vec<DiskSpace> {
        let is_reachable = self.is_reachable(node);
        let reports = self.peers.reports.lock();
        match reports.last_answer(node) {
            _ if node == self.identity.me => reports.disks.clone(),
            Some(answer) if is_reachable => answer.disks.clone(),
            _ => Vec::new(),
        }
    }

    /// Sets whether this node reports its newest scheduled backup as too old.
    pub fn set_overdue_backup(&self, overdue: Option<OverdueBackup>) {
        self.peers.reports.lock().overdue_backup = overdue;
    }

    /// Returns the report of this node, or of a reachable peer, that its newest backup is too old.
    pub fn overdue_backup(&self, node: NodeId) -> Option<OverdueBackup> {
        let is_reachable = self.is_reachable(node);
        let reports = self.peers.reports.lock();
        match reports.last_answer(node) {
            _ if node == self.identity.me => reports.overdue_backup,
            Some(answer) if is_reachable => answer.overdue_backup,
            _ => None,
        }
    }

    /// This node's newest snapshot.
    pub fn newest_snapshot(&self) -> Option<StoredSnapshot> {
        self.snapshots.newest()
    }

    /// Sets the validity of the listeners' TLS certificates that this node reports.
    pub fn set_tls_certificates(&self, in_use: Vec<TlsValidity>) {
        self.peers.reports.lock().tls_certificates = in_use;
    }

    /// Returns the TLS certificates of a node's listeners. For a peer, they are from its last answer to
    /// a ping.
    pub fn tls_certificates(&self, node: NodeId) -> Vec<TlsValidity> {
        let reports = self.peers.reports.lock();
        match reports.last_answer(node) {
            _ if node == self.identity.me => reports.tls_certificates.clone(),
            Some(answer) => answer.tls_certificates.clone(),
            None => Vec::new(),
        }
    }

    /// Sets the problems with its history that this node reports.
    pub fn set_history_findings(&self, findings: Vec<HistoryFinding>) {
        self.peers.reports.lock().history_findings = findings;
    }

    /// Returns what is wrong with the history of this node, or of a reachable peer.
    pub fn history_findings(&self, node: NodeId) -> Vec<HistoryFinding> {
        let is_reachable = self.is_reachable(node);
        let reports = self.peers.reports.lock();
        match reports.last_answer(node) {
            _ if node == self.identity.me => reports.history_findings.clone(),
            Some(answer) if is_reachable => answer.history_findings.clone(),
            _ => Vec::new(),
        }
    }

    /// Sets the rollbacks of the cluster that this node reports to its peers.
    pub fn set_lost_periods(&self, periods: Vec<LostPeriod>) {
        self.peers.reports.lock().lost_periods = periods;
    }

    /// Returns the cluster rollbacks that each peer reported in its last answer to a ping, however old
    /// that answer is.
    pub fn lost_periods_of_peers(&self) -> Vec<LostPeriod> {
        let reports = self.peers.reports.lock();
        let answers = reports.answers_since(Duration::ZERO);
        answers
            .flat_map(|answer| answer.lost_periods.clone())
            .collect()
    }

    /// Returns the version of this node's binary, or the version in a peer's last answer.
    pub fn version_of(&self, node: NodeId) -> Option<String> {
        match node == self.identity.me {
            true => Some(VERSION.to_owned()),
            false => self.peers.reports.lock().last_answer(node)?.version.clone(),
        }
    }

    /// Returns the formats that a node can read, if it has reported them recently. The node need not be
    /// a member.
    pub fn readable_by(&self, node: NodeId) -> Option<Readable> {
        match node == self.identity.me {
            true => Some(epochd_store::readable()),
            false => self.peers.reports.lock().readable_by(node),
        }
    }

    /// Returns the `nodes` that cannot read `format`, each with the formats that it can read, or
    /// with `None` if it has not reported them recently. The leader checks this before an
    /// operator's raise of the format, and before it promotes a member.
    pub fn cannot_read(
        &self,
        format: Format,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Option<Readable>> {
        let all = nodes.into_iter().map(|node| (node, self.readable_by(node)));
        all.filter(|(_, known)| known.is_none_or(|readable| readable.check(format).is_err()))
            .collect()
    }

    /// Whether this node or a reachable leader reports the follower as stalled.
    pub fn is_stalled(&self, follower: NodeId) -> bool {
        self.peers.reports.lock().is_stalled(follower)
    }

    /// Returns the boot time at which a voter last accepted entries or a snapshot chunk from this node.
    pub fn last_progress(&self) -> Option<Duration> {
        let voters = self.view_now().voters;
        let voters = voters.sets().iter().flatten();
        voters
            .filter_map(|voter| self.peers.progress.last(*voter))
            .max()
    }

    /// Returns the state of this node's own disk, as pings report it.
    pub(crate) fn own_disk(&self) -> Disk {
        if self.own_loss().is_some() {
            Disk::Lost
        } else if self.raft.metrics().borrow().last_log_index.is_none() {
            Disk::Empty
        } else {
            Disk::Unspecified
        }
    }

    /// A node's state as `epochctl status` and `member list` show it.
    pub fn state_of(&self, node: NodeId) -> &'static str {
        let is_me = node == self.identity.me;
        let disk = if is_me {
            Some(self.own_disk())
        } else {
            let reports = self.peers.reports.lock();
            reports.last_answer(node).map(|answer| answer.disk())
        };
        let is_reachable = is_me || self.is_reachable(node);
        let is_follower = self.leader().is_some_and(|(leader, _)| leader != node);
        if disk == Some(Disk::Lost) || self.is_lost(node) {
            "lost"
        } else if !is_reachable {
            "unheard"
        } else if self.is_stalled(node) {
            "stalled"
        } else if self.is_caught_up(node) {
            // Check this case before the empty disk, because the report that the node is caught up can
            // be newer than its report of an empty disk.
            "up"
        } else if disk == Some(Disk::Empty) {
            "empty"
        } else if is_follower {
            "behind"
        } else {
            "up"
        }
    }

    /// The random id of a node's last known process.
    pub fn process_of(&self, node: NodeId) -> Option<u64> {
        match node == self.identity.me {
            true => Some(self.identity.process.0),
            false => Some(self.peers.reports.lock().last_answer(node)?.process),
        }
    }

    /// The current values of the figures.
    pub fn figures(&self) -> Figures {
        Figures {
            snapshot: self.snapshots.last_log_id().map(|id| id.index),
            checkpoint: *self.cached_index.borrow(),
            purged: self.log.purged().map(|purged| purged.index),
            stalled: self.peers.reports.lock().stalled.len(),
        }
    }
}
