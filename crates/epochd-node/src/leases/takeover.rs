//! A new leader builds a timer for every session, wait and lock delay of the state.
//!
//! It does so a piece at a time, and serves after the first. Until its timer is built, nothing ends.

use std::time::Duration;

use epoch_consensus::clock;
use epoch_machine::{Leadership, SessionKey, State};

use super::pieces::{piece_rows, rest};
use super::queues::WaitId;
use super::recall::Recalled;
use super::renewals::{NoteSource, RenewalTable};
use crate::node::Node;

/// How far one kind of timers is built.
enum Progress<K> {
    After(Option<K>),
    Done,
}

pub(crate) struct Takeover {
    leadership: Leadership,
    begun: Duration,
    /// Sessions that were opened after this log index have their timers from their events.
    index: u64,
    /// `None` if the last renewals are unknown.
    recalled: Option<Recalled>,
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
        recalled: Option<Recalled>,
    ) -> Self {
        let membership = node.consensus.view_now().membership;
        let (state, begun) = (node.state.read(), clock::boot());
        renewals.lead(NoteSource {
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
            recalled,
            sessions: Progress::After(None),
            waits: Progress::After(None),
            delays: Progress::After(None),
        };
        takeover.load_piece(node, renewals, &state);
        takeover
    }

    /// Builds the other pieces, unless the leadership ends first.
    pub(crate) async fn finish(mut self, node: &Node) {
        let mut begun = self.begun;
        while !matches!(
            (&self.sessions, &self.waits, &self.delays),
            (Progress::Done, Progress::Done, Progress::Done)
        ) {
            rest(begun).await;
            if let Some(recalled) = self.recalled.take() {
                self.recalled = recalled.turn_pages(node).await;
            }
            // With this lock, the timers stay those of the leadership that serves.
            let mut renewals = node.renewals();
            if node.serving() != Some(self.leadership) {
                return;
            }
            begun = clock::boot();
            self.load_piece(node, &mut renewals, &node.state.read());
        }
    }

    /// The state's lock keeps what is loaded from ending before its timer exists.
    fn load_piece(&mut self, node: &Node, renewals: &mut RenewalTable, state: &State) {
        let now = clock::boot();
        if let Progress::After(after) = self.sessions {
            self.sessions = self.load_sessions(node, renewals, state, after).into();
        }
        if let Progress::After(after) = self.waits {
            let (mut queues, mut last) = (node.queues(), None);
            for (session, request_id, wait) in state.waits_after(after).take(piece_rows()) {
                queues.load(*last.insert((session, request_id)), wait, now);
            }
            self.waits = last.into();
        }
        if let Progress::After(after) = &self.delays {
            let after = after.as_deref().unwrap_or_default();
            let piece = Vec::from_iter(state.delays_after(after).take(piece_rows()));
            node.delays().load(after, &piece, now);
            self.delays = piece.last().map(|(scope, ..)| scope.to_string()).into();
        }
    }

    /// Returns where the next piece continues, if there is one.
    fn load_sessions(
        &mut self,
        node: &Node,
        renewals: &mut RenewalTable,
        state: &State,
        after: Option<SessionKey>,
    ) -> Option<SessionKey> {
        let covered = self.recalled.as_ref().and_then(Recalled::covered);
        let is_due =
            |key: SessionKey| key.index <= self.index && covered.is_none_or(|last| key <= last);
        let mut sessions = state
            .sessions_after(after)
            .take_while(|(key, _)| is_due(*key));
        let piece = Vec::from_iter(sessions.by_ref().take(piece_rows()));
        let is_cut_off = piece.len() == piece_rows() && sessions.next().is_some();
        let last = piece
            .last()
            .filter(|_| is_cut_off)
            .map(|(key, _)| *key)
            .or(covered);
        let known = self
            .recalled
            .as_mut()
            .map(|it| it.take(last))
            .unwrap_or_default();
        let (mut leases, mut renewed) = (node.leases(), Vec::with_capacity(piece.len()));
        for (key, session) in piece.into_iter().filter(|(_, it)| it.ending.is_none()) {
            let known = known.get(&key).copied();
            leases.load(key, session.ttl, known);
            renewed.push((key, known.unwrap_or(self.begun)));
        }
        renewals.fill_own(self.leadership, &renewed, last.is_none());
        last
    }
}

impl<K> From<Option<K>> for Progress<K> {
    /// From the last row of a piece, if more may follow.
    fn from(last: Option<K>) -> Self {
        last.map_or(Self::Done, |last| Self::After(Some(last)))
    }
}
