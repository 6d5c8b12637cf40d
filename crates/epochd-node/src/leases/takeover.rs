//! A new leader builds a timer for every session, wait and lock delay of the state.
//!
//! **Invariant: every row gets a timer, and nothing times out before it has one.** A session that
//! was missed would never expire, and keep its scopes. Rows from before the leadership are read
//! here, in key order; later ones get their timers from their events (`timers.rs`).
//!
//! There can be millions of rows, and holders need their keepalives answered meanwhile. So the
//! leader builds a piece at a time, and serves after the first. That is safe because a timer that
//! is built late can only fire late, and loading never shortens a lease that a keepalive has
//! renewed.

use std::collections::BTreeMap;
use std::time::Duration;

use epochd_consensus::clock;
use epochd_machine::{Leadership, SessionKey, State};

use super::pieces::{piece_rows, rest};
use super::queues::WaitId;
use super::renewals::{RecoveredRenewals, RenewalSource, RenewalTable};
use crate::node::Node;

/// How far the leader has got in building the timers of one kind.
enum Progress<K> {
    /// The next piece begins after this key, or at the first row.
    After(Option<K>),
    Done,
}

/// How far a new leader has built its timers.
pub(crate) struct Takeover {
    leadership: Leadership,
    begun: Duration,
    /// Sessions that were opened after this log index get their timers from their events instead.
    index: u64,
    /// The recovered renewal times; `None` if they are unknown.
    recovered: Option<RecoveredRenewals>,
    sessions: Progress<SessionKey>,
    waits: Progress<WaitId>,
    delays: Progress<String>,
}

impl Takeover {
    /// Starts the timers, and builds the first piece.
    pub(crate) fn begin(
        node: &Node,
        renewals: &mut RenewalTable,
        leadership: Leadership,
        recovered: Option<RecoveredRenewals>,
    ) -> Self {
        let membership = node.consensus.view_now().membership;
        let state = node.state.read();
        let begun = clock::boot();
        renewals.lead(RenewalSource {
            leadership,
            membership,
        });
        node.leases().begin(leadership, begun);
        node.queues().begin(state.index(), begun);
        node.delays().begin(begun);
        let mut takeover = Self {
            leadership,
            begun,
            index: state.index(),
            recovered,
            sessions: Progress::After(None),
            waits: Progress::After(None),
            delays: Progress::After(None),
        };
        takeover.load_piece(node, renewals, &state);
        takeover
    }

    /// Builds the other pieces, unless the leadership ends first.
    pub(crate) async fn finish(mut self, node: &Node) {
        let mut piece_begun = self.begun;
        while !self.is_done() {
            rest(piece_begun).await;
            if let Some(recovered) = self.recovered.take() {
                self.recovered = recovered.fetch_next_pages(node).await;
            }
            // Hold this lock, so that no other leadership can replace the timers meanwhile.
            let mut renewals = node.renewals();
            if node.serving() != Some(self.leadership) {
                return;
            }
            piece_begun = clock::boot();
            self.load_piece(node, &mut renewals, &node.state.read());
        }
    }

    fn is_done(&self) -> bool {
        matches!(self.sessions, Progress::Done)
            && matches!(self.waits, Progress::Done)
            && matches!(self.delays, Progress::Done)
    }

    /// Builds the next piece of timers. The caller holds the state's lock, so that no row can end
    /// before its timer exists.
    fn load_piece(&mut self, node: &Node, renewals: &mut RenewalTable, state: &State) {
        let now = clock::boot();
        if let Progress::After(after) = self.sessions {
            let last = self.load_sessions(node, renewals, state, after);
            self.sessions = Progress::after_piece(last);
        }
        if let Progress::After(after) = self.waits {
            let mut queues = node.queues();
            let mut last = None;
            for (session, request_id, wait) in state.waits_after(after).take(piece_rows()) {
                let id = (session, request_id);
                queues.load(id, wait, now);
                last = Some(id);
            }
            self.waits = Progress::after_piece(last);
        }
        if let Progress::After(after) = &self.delays {
            let after = after.as_deref().unwrap_or_default();
            let piece: Vec<_> = state.delays_after(after).take(piece_rows()).collect();
            node.delays().load(after, &piece, now);
            let last = piece.last().map(|(scope, ..)| scope.to_string());
            self.delays = Progress::after_piece(last);
        }
    }

    /// Loads one piece of sessions into the leases and into the leader's own renewal table. Returns
    /// where the next piece continues, if there is one.
    fn load_sessions(
        &mut self,
        node: &Node,
        renewals: &mut RenewalTable,
        state: &State,
        after: Option<SessionKey>,
    ) -> Option<SessionKey> {
        // A piece ends where the recovered pages end, or sooner if it is full.
        let covered = self.recovered.as_ref().and_then(RecoveredRenewals::covered);
        let can_load =
            |key: SessionKey| key.index <= self.index && covered.is_none_or(|last| key <= last);
        let mut sessions = state
            .sessions_after(after)
            .take_while(|(key, _)| can_load(*key));
        let piece: Vec<_> = sessions.by_ref().take(piece_rows()).collect();
        let is_cut_off = piece.len() == piece_rows() && sessions.next().is_some();
        let last = match piece.last() {
            Some((key, _)) if is_cut_off => Some(*key),
            _ => covered,
        };
        let recovered_times = match &mut self.recovered {
            Some(recovered) => recovered.take(last),
            None => BTreeMap::new(),
        };
        let mut leases = node.leases();
        let mut renewed = Vec::with_capacity(piece.len());
        for (key, session) in piece {
            if session.ending.is_some() {
                // This session has ended already, and only its grants and waits remain to be swept.
                continue;
            }
            let last_renewal = recovered_times.get(&key).copied();
            leases.load(key, session.ttl, last_renewal);
            // If the last renewal is unknown, use this leadership's beginning: the renewal cannot
            // have been later.
            renewed.push((key, last_renewal.unwrap_or(self.begun)));
        }
        renewals.fill_own(self.leadership, &renewed, last.is_none());
        last
    }
}

impl<K> Progress<K> {
    /// The progress after a piece. `last` is the piece's last row, or `None` if no more rows
    /// follow.
    fn after_piece(last: Option<K>) -> Self {
        last.map_or(Self::Done, |last| Self::After(Some(last)))
    }
}
