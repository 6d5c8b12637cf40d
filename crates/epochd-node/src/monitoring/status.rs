//! This node's view of the cluster, for the Status call, the page and the metrics.

use epoch_core::{NodeId, Principal};
use epoch_proto::raft::{DiskSpace, HistoryFinding, TlsValidity};
use epoch_proto::{health, v1};
use epochd_consensus::{ClusterView, clock};
use epochd_machine::{BUNDLES_MAX, KeyStatus, SigningKeyInfo};

use super::readiness::Unready;
use super::{expiring_tokens, record_room, task_room};
use crate::node::Node;

impl Node {
    /// All metrics in Prometheus' text format. First sets those that are read only for a scrape.
    pub fn render_metrics(&self, caller: Option<&Principal>) -> String {
        self.metrics.set_status(&self.status(caller));
        let dropped = self.program.dropped_log_lines();
        self.metrics.log_lines_dropped.absolute(dropped);
        self.metrics.set_consensus(&self.consensus);
        let fullest = record_room::fullest_ratio(&self.state.read());
        self.metrics.records_full.set(fullest);
        self.metrics.render()
    }

    /// The status as `caller` may see it. Contacts no peer. Takes the state's lock.
    pub fn status(&self, caller: Option<&Principal>) -> v1::StatusResponse {
        let view = self.consensus.view_now();
        let unready = self.readiness().err();
        let now_ms = self.now_ms();
        // Release each read lock on the state before taking the next. If an apply began to wait for
        // the write lock between two nested read locks, the node would deadlock.
        let format = self.state.read().format();
        let tasks_percent = task_room::cluster_percent(&self.state.read());
        let tasks_near_limit = task_room::near_limit(&self.state.read(), caller);
        let records_near_limit = record_room::near_limit(&self.state.read(), caller);
        let expiring_tokens = expiring_tokens::summary(&self.state.read(), now_ms, caller);
        // Only operators see the evidence, because it names a scope that may be another tenant's.
        let rollback =
            self.rollback()
                .map(|evidence| match self.state.read().may_operate(caller) {
                    true => evidence,
                    false => "an operator can see the evidence".to_owned(),
                });
        let mut status = v1::StatusResponse {
            cluster_id: self.bootstrap.cluster_id.to_string(),
            incarnation: self.bootstrap.incarnation.to_string(),
            term: view.term,
            leader: view.leader,
            applied: view.applied,
            nodes: self.nodes(&view),
            node: self.id,
            clock: Some(self.clock_status()),
            rollback,
            format: format.0.into(),
            not_ready: unready.map(|why| why.to_string()),
            forwards: unready.is_some_and(Unready::forwards).then_some(true),
            expiring_tokens,
            bundle: self.bundle_status(),
            health: None,
            history: self.history_status(),
            half_removed: self.half_removed(),
            records_near_limit,
            tasks_percent,
            tasks_near_limit,
        };
        status.health = Some(health::assess(&status));
        status
    }

    fn nodes(&self, view: &ClusterView) -> Vec<v1::Node> {
        let consensus = &self.consensus;
        let keys = self.state.read().signing_keys();
        let keyless = self.voters_without_keys();
        let nodes = view.members.iter().map(|(id, member)| v1::Node {
            id: *id,
            client: member.addresses.client.clone(),
            peer: member.addresses.peer.clone(),
            admin: member.addresses.admin.clone(),
            recorded_addresses: consensus
                .unused_record(*id)
                .as_ref()
                .map(ToString::to_string),
            role: role(view.leader == Some(*id), member.voter),
            stalled: consensus.is_stalled(*id),
            state: consensus.state_of(*id).to_owned(),
            formats: consensus.readable_by(*id).map(|readable| v1::FormatRange {
                lowest: readable.lowest.0.into(),
                highest: readable.highest.0.into(),
            }),
            tls_certificates: self.tls_certificates(*id),
            round_trip_us: consensus.round_trip_to(*id).map(clock::us),
            flush_us: consensus.usual_flush_of(*id).map(clock::us),
            cannot_connect: consensus.cannot_connect(*id),
            cannot_reach: consensus.cannot_reach(*id),
            cannot_sign: consensus.key_report(*id).is_some_and(|keys| !keys.signs),
            key_missing: keyless.contains(id),
            keys_unwritable: consensus
                .key_report(*id)
                .is_some_and(|keys| keys.is_unwritable),
            key_too_new: has_only_new_keys(&keys, *id).then_some(true),
            disks: consensus
                .disk_space(*id)
                .into_iter()
                .map(disk_space)
                .collect(),
            overdue_backup: consensus
                .overdue_backup(*id)
                .map(|overdue| v1::OverdueBackup {
                    age_s: overdue.age_s,
                }),
            version: consensus.version_of(*id),
            history_findings: consensus
                .history_findings(*id)
                .into_iter()
                .map(finding)
                .collect(),
        });
        nodes.collect()
    }

    /// Returns the voters that have no key in the trust bundle. Voters and keys are read under one
    /// lock. A promotion endorses the node's key and then makes it a voter, so separate reads could
    /// see the new voter without its key.
    fn voters_without_keys(&self) -> Vec<NodeId> {
        let state = self.state.read();
        if state.bundle().is_none() {
            return Vec::new();
        }
        let mut keys = state.signing_keys();
        keys.retain(|key| {
            let will_sign = matches!(
                key.status,
                KeyStatus::Offered | KeyStatus::Aging | KeyStatus::Signing
            );
            will_sign && !state.has_lost_keys(key.node)
        });
        let mut members = state.members();
        members.retain(|id, member| member.voter && keys.iter().all(|key| key.node != *id));
        members.into_keys().collect()
    }

    /// The nodes whose removal was interrupted. A removal first changes Raft's membership, and then
    /// the state. If the leader fails in between, an operator must repeat the removal.
    fn half_removed(&self) -> Vec<NodeId> {
        let state = self.state.read();
        let members = state.members();
        let trusted = state
            .bundle()
            .into_iter()
            .flat_map(|signed| signed.bundle().nodes());
        // Skip this node, because a removed node never receives the last step of its own removal.
        let others = trusted.filter(|node| *node != self.id);
        others
            .filter(|node| !members.contains_key(node) && !state.is_removed(*node))
            .collect()
    }

    fn tls_certificates(&self, node: NodeId) -> Vec<v1::TlsCertificate> {
        // TLS checks validity by the host's clock, not by the cluster's time.
        let now_s = clock::wall_ms() / 1_000;
        let reported = self.consensus.tls_certificates(node).into_iter();
        let status = |validity: TlsValidity| v1::TlsCertificate {
            listener: validity.listener,
            left_s: validity.not_after_s.saturating_sub(now_s),
            lifetime_s: validity.not_after_s.saturating_sub(validity.not_before_s),
        };
        reported.map(status).collect()
    }

    fn bundle_status(&self) -> Option<v1::BundleStatus> {
        let now_s = self.now_ms() / 1_000;
        let state = self.state.read();
        let terms = state.bundle()?.bundle().terms();
        let chain_percent = state.bundles_after(0).count() * 100 / BUNDLES_MAX;
        Some(v1::BundleStatus {
            left_s: terms.expires_at_s.saturating_sub(now_s),
            lifetime_s: terms.expires_at_s.saturating_sub(terms.issued_at_s),
            needs_root: !state.can_renew_bundle(),
            chain_percent: u32::try_from(chain_percent)
                .ok()
                .filter(|percent| *percent > 0),
        })
    }
}

fn has_only_new_keys(keys: &[SigningKeyInfo], node: NodeId) -> bool {
    let has = |status| {
        keys.iter()
            .any(|key| key.node == node && key.status == status)
    };
    !has(KeyStatus::Signing) && (has(KeyStatus::Offered) || has(KeyStatus::Aging))
}

fn disk_space(reported: DiskSpace) -> v1::DiskSpace {
    v1::DiskSpace {
        disk: reported.disk,
        free_bytes: reported.free_bytes,
        wanted_bytes: reported.wanted_bytes,
    }
}

fn finding(reported: HistoryFinding) -> v1::Finding {
    v1::Finding {
        kind: reported.kind,
        problem: reported.problem,
        action: reported.action,
    }
}

/// A member's role, as the API names it.
pub fn role(is_leader: bool, is_voter: bool) -> String {
    let role = match (is_leader, is_voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    role.to_owned()
}
