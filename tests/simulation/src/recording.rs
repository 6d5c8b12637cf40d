//! This file records what the nodes applied and what the clients saw, and checks the promises
//! against that recording.

use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use epoch_client::Session;
use epoch_core::{
    Advance, Fence, Holder, Incarnation, NodeId, Position, Scope, SessionHash, Verifier,
    decide_advance,
};
use epoch_lab::{
    AnsweredGrant, KeepaliveAck, LoggedGrant, ObservedExpiry, committed_before_seen, no_early_loss,
    unique_and_rising,
};
use epochd_consensus::{AppliedEntry, StateRead, clock};
use epochd_machine::{Batch, GrantEventKind, Leadership, SessionKey, StateEvent, StateHash};

use crate::Millis;
use crate::attempts::Attempts;
use crate::constants::{FIRST_WALL, INCARNATION, WORK_PREFIX};
use crate::ledger::Ledger;
use crate::one_call::{self, OneCallGrants};
use crate::queue_order::QueueOrder;
use crate::raft_rules::RaftRules;
use crate::steps::Steps;
use crate::writes::Writes;

/// The most grants that may end in one log entry.
const ENDS_MAX: usize = 1_200;

#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// Whether every kind of call has worked through some node.
    pub(crate) has_served: bool,
    /// The nodes whose status has not yet agreed with the result of a probe, each with a
    /// description of the difference.
    pub(crate) doubted: BTreeMap<NodeId, String>,
}

/// What a worker knows of one grant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Receipt {
    pub(crate) position: Position,
    pub(crate) release: Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    NotSent,
    Sent,
    /// The answer said that this call ended the grant.
    Confirmed,
}

thread_local! {
    static RECORDING: RefCell<Option<Recording>> = const { RefCell::new(None) };
}

#[derive(Debug, Default)]
pub(crate) struct Recording {
    pub(crate) raft: RaftRules,
    pub(crate) ledger: Ledger,
    pub(crate) queue: QueueOrder,
    pub(crate) attempts: Attempts,
    pub(crate) one_call: OneCallGrants,
    pub(crate) steps: Steps,
    pub(crate) writes: Writes,
    pub(crate) probes: Probes,
    /// The operator's last backup.
    pub(crate) backup: Option<Vec<u8>>,
    /// The rare states that this run has reached.
    pub(crate) reached: BTreeSet<String>,
    /// Acquires that returned a grant. Workers do not know their request ids.
    pub(crate) answered: Vec<AnsweredGrant>,
    /// The grants that workers have acquired or adopted.
    pub(crate) receipts: BTreeMap<LoggedGrant, Receipt>,
    pub(crate) holders: BTreeMap<SessionHash, Holder>,
    /// Sessions that have expired with a grant.
    pub(crate) timed_out: BTreeSet<SessionHash>,
    /// How many grants were compared in each node's history.
    pub(crate) compared: BTreeMap<NodeId, usize>,
    /// How often each session has called acquire for a scope.
    pub(crate) acquires: BTreeMap<(SessionHash, Scope), usize>,
    /// How often each session has called acquire for a set, by the call's metadata.
    pub(crate) set_acquires: BTreeMap<(SessionHash, String), usize>,
    /// Calls that gave up.
    pub(crate) failed_calls: usize,
    /// Sessions that their workers lost.
    pub(crate) lost_sessions: usize,
    pub(crate) sessions: BTreeMap<SessionKey, Session>,
    /// When each leadership was first seen.
    pub(crate) leaderships: BTreeMap<Leadership, Millis>,
    /// The certificates of `answered`.
    pub(crate) certificates: Vec<Arc<str>>,
    /// The incarnation after a restore.
    pub(crate) restored: Option<Incarnation>,
    /// How often a node has applied an expiry.
    pub(crate) expiries: usize,
    /// The node that most recently became leader, and whether it has made a grant since then.
    newest_leader: (NodeId, bool),
    /// Whether, in this step, a node was the first to apply some grant.
    has_granted: bool,
    /// The state at each log index.
    hashes: BTreeMap<u64, StateHash>,
    /// The grants that any node has applied, with their log indexes.
    pub(crate) logged: BTreeMap<LoggedGrant, u64>,
    /// The metadata of those grants that were acquired from a set.
    from_sets: BTreeMap<LoggedGrant, String>,
    /// The entries that a node has applied in this step, with their events.
    entries: Vec<(AppliedEntry, Vec<StateEvent>)>,
    /// A grant that the same session got at two log indexes, if there is one.
    repeated: Option<LoggedGrant>,
    /// Expiries that a node has applied in this step.
    expired: Vec<SessionKey>,
}

/// Records what a node applies, if this thread runs a simulation.
pub(crate) fn observe(events: &[StateEvent]) {
    RECORDING.with_borrow_mut(|recording| {
        if let Some(recording) = recording {
            recording.collect_entries();
            // A node reports an entry just before its events.
            recording.entries.last_mut().unwrap().1 = events.to_vec();
            events.iter().for_each(|event| recording.applied(event));
            let ends = |event: &&StateEvent| matches!(event, StateEvent::Grant(event) if event.ended.is_some());
            let ends = events.iter().filter(ends).count();
            assert!(ends <= ENDS_MAX, "one log entry ends {ends} grants");
        }
    });
}

/// Calls `visit` with the recording of this thread's run.
pub(crate) fn with<T>(visit: impl FnOnce(&mut Recording) -> T) -> T {
    RECORDING.with_borrow_mut(|recording| visit(recording.get_or_insert_default()))
}

impl Recording {
    pub(crate) fn reach(&mut self, state: &str) {
        self.reached.insert(state.to_owned());
    }

    fn collect_entries(&mut self) {
        let entries = AppliedEntry::take_all().into_iter();
        self.entries
            .extend(entries.map(|entry| (entry, Vec::new())));
    }

    /// Returns the entries that were applied since the last call, with their events.
    pub(crate) fn take_entries(&mut self) -> Vec<(AppliedEntry, Vec<StateEvent>)> {
        self.collect_entries();
        std::mem::take(&mut self.entries)
    }

    /// Checks an entry that `node` has applied. If `node` is the first to apply it, the models run
    /// the entry too.
    pub(crate) fn on_entry(
        &mut self,
        node: NodeId,
        entry: &AppliedEntry,
        events: &[StateEvent],
        now: Millis,
    ) -> Result<(), String> {
        let is_first = self.raft.on_applied(node, entry.id)?;
        let Some(batch) = entry.batch.as_ref().filter(|_| is_first) else {
            return Ok(());
        };
        let batch = Batch::decode(batch, epochd_store::readable()).unwrap();
        if batch.leadership != entry.id.leadership {
            self.reach("a void batch");
            return Ok(());
        }
        if batch.wall_ms.is_none() {
            self.reach("a batch without the time");
        }
        self.queue.apply(&batch, events)?;
        self.ledger.apply(entry.id.index, batch, events, now)
    }

    /// A new incarnation begins, from the backup at `index`.
    pub(crate) fn on_restore(&mut self, index: u64, now: Millis) {
        self.reach("a restore");
        self.raft = RaftRules::default();
        self.queue.restore();
        self.ledger.restore(index, now);
    }

    fn applied(&mut self, event: &StateEvent) {
        match event {
            StateEvent::Grant(event)
                if event.kind == GrantEventKind::Granted
                    && event.scope.as_str().starts_with(one_call::PREFIX) =>
            {
                let incarnation = self.restored.unwrap_or(INCARNATION);
                self.one_call.applied(incarnation, event);
            }
            StateEvent::Grant(event) if !event.scope.as_str().starts_with(WORK_PREFIX) => {}
            StateEvent::SessionEnded {
                session,
                expired: true,
            } => {
                self.expired.push(*session);
                self.expiries += 1;
            }
            StateEvent::Grant(event) if event.kind == GrantEventKind::Expired => {
                self.timed_out.insert(event.who.as_ref().unwrap().1.hash());
            }
            StateEvent::Grant(event) if event.kind == GrantEventKind::Granted => {
                let grant = LoggedGrant {
                    scope: event.scope.clone(),
                    incarnation: self.restored.unwrap_or(INCARNATION),
                    epoch: event.epoch,
                    session: event.who.as_ref().unwrap().1.hash(),
                    request_id: None,
                };
                let metadata = event.metadata.as_str();
                if !metadata.is_empty() {
                    self.from_sets.insert(grant.clone(), metadata.to_owned());
                }
                let index = event.cursor.index;
                let entry = self.logged.entry(grant.clone());
                self.has_granted |= matches!(entry, Entry::Vacant(_));
                if *entry.or_insert(index) != index {
                    self.repeated.get_or_insert(grant);
                }
            }
            _ => {}
        }
    }

    /// Checks after a step of `node` that no leadership begins twice, and that no leader makes a
    /// grant after a later leader has made one. Promise P1 (epochs are unique and rising) depends
    /// on both rules. They are checked directly, because breaking one of them breaks P1 only if two
    /// clocks also happen to stamp the same millisecond.
    pub(crate) fn check_leader(
        &mut self,
        node: NodeId,
        [before, leading]: [Option<Leadership>; 2],
        now: Millis,
        has_rollback: bool,
    ) -> Result<(), String> {
        if let Some(begun) = leading.filter(|_| leading != before) {
            self.newest_leader = (node, false);
            // Terms repeat after a rollback of a majority.
            if *self.leaderships.entry(begun).or_insert(now) != now && !has_rollback {
                return Err(format!("node {node} leads twice in term {}", begun.term));
            }
        }
        match (std::mem::take(&mut self.has_granted), self.newest_leader) {
            (true, (newest, _)) if newest == node => self.newest_leader.1 = true,
            // Blame only a node that was leading, because a follower may be the first to apply a
            // grant, even before its leader.
            (true, (newest, true)) if before.is_some() => {
                return Err(format!(
                    "node {node} grants after its successor, node {newest}"
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that all nodes have the same state at one index.
    pub(crate) fn check_state(
        &mut self,
        node: NodeId,
        state: &StateRead<'_>,
    ) -> Result<(), String> {
        let index = state.index();
        let hash = state.hash();
        if !self.hashes.contains_key(&index) {
            self.writes.observe(state);
        }
        match *self.hashes.entry(index).or_insert(hash) == hash {
            true => Ok(()),
            false => Err(format!("the state of node {node} differs at index {index}")),
        }
    }

    /// Checks promise P4: each certificate verifies, and names its grant's position in the log.
    /// Checks P5: a resource that sees the certificates in order accepts each new holder's
    /// certificate, and from then on refuses the earlier ones. No resume returns the certificate of
    /// a grant that such a resource had already refused.
    pub(crate) fn check_certificates(
        &self,
        verifier: &Verifier,
        has_rollback: bool,
    ) -> Result<(), String> {
        let mut fences: BTreeMap<&Scope, (Fence, Millis)> = BTreeMap::new();
        let acquired = self.answered.iter().zip(&self.certificates);
        let acquired = acquired.map(|(answered, certificate)| (answered, certificate, false));
        let resumed = self.steps.resumed.iter();
        let resumed = resumed.map(|(answered, certificate)| (answered, certificate, true));
        let mut all: Vec<_> = acquired.chain(resumed).collect();
        all.sort_by_key(|(answered, ..)| answered.returned);
        for (answered, certificate, is_resumed) in all {
            let AnsweredGrant {
                grant,
                sent,
                returned,
            } = answered;
            let verified = verifier.verify(certificate, clock::ms(FIRST_WALL) + returned);
            let verified = verified.map_err(|why| format!("P4 is broken: {grant}: {why}"))?;
            if !has_rollback && self.logged.get(grant) != Some(&verified.fence().position.index) {
                return Err(format!("P4 is broken: {grant} is at another index"));
            }
            let fence = fences.get(&grant.scope);
            match decide_advance(&grant.scope, fence.map(|fence| &fence.0), &verified) {
                Advance::Raise(raised) => drop(fences.insert(&grant.scope, (raised, *returned))),
                Advance::Unchanged if is_resumed => {}
                // A rollback can make an ended grant current again.
                _ if is_resumed && has_rollback => {}
                _ if fence.is_some_and(|(_, raised)| raised < sent) => {
                    return Err(format!(
                        "P5 is broken: {grant} does not fence its predecessor"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks promise P6 (no early loss of a session): if a session has just expired, its worker
    /// must not believe that its lease has time left.
    pub(crate) fn check_expiries(&mut self, now: Millis) -> Result<(), String> {
        for key in self.expired.drain(..) {
            self.steps.expired(key, now);
            if let Some(held) = self.sessions.remove(&key) {
                let session = held.hash();
                let ttl_ms = clock::ms(held.left());
                let sent_ms = now;
                let seen_ms = now;
                let lease = KeepaliveAck {
                    session,
                    sent_ms,
                    ttl_ms,
                };
                let expiry = ObservedExpiry { session, seen_ms };
                no_early_loss(&[lease], &[expiry]).map_err(|broken| broken.to_string())?;
            }
        }
        Ok(())
    }

    /// Checks the promises P1 and P2 about granted epochs. They must hold even if disks were rolled
    /// back.
    pub(crate) fn check_grants(&self) -> Result<(), String> {
        if let Some(grant) = &self.repeated {
            return Err(format!("P1 unique is broken: {grant} was granted twice"));
        }
        let logged: Vec<_> = self.logged.keys().cloned().collect();
        committed_before_seen(&self.answered, &logged)
            .and_then(|()| unique_and_rising(&self.answered))
            .map_err(|broken| broken.to_string())
    }

    /// Checks promise P3: however often an acquire is retried, it yields at most one grant.
    pub(crate) fn check_retries(&self) -> Result<(), String> {
        let mut left = self.acquires.clone();
        let mut left_for_sets = self.set_acquires.clone();
        for grant in self.logged.keys() {
            let session = grant.session;
            let (calls, wanted) = match self.from_sets.get(grant) {
                Some(set) => (
                    left_for_sets.entry((session, set.clone())).or_default(),
                    "a set",
                ),
                None => (
                    left.entry((session, grant.scope.clone())).or_default(),
                    "a scope",
                ),
            };
            let broken =
                || format!("P3 exactly one is broken: a retry for {wanted} yielded {grant}");
            *calls = calls.checked_sub(1).ok_or_else(broken)?;
        }
        Ok(())
    }

    /// Drops the data that differs between two runs of one seed: certificates have random ids, and
    /// request ids follow the real clock.
    pub(crate) fn forget_what_varies(&mut self) {
        self.certificates.clear();
        self.steps
            .resumed
            .iter_mut()
            .for_each(|(_, certificate)| *certificate = Arc::default());
        self.backup = None;
        self.hashes.clear();
        self.queue = QueueOrder::default();
    }

    /// Returns the grants that were requested at `since` or later.
    pub(crate) fn grants_since(&self, since: Millis) -> impl Iterator<Item = &AnsweredGrant> {
        self.answered
            .iter()
            .filter(move |answered| answered.sent >= since)
    }
}
