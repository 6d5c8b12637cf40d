//! The directory is a running node's address book, plus the addresses that each peer announces and the
//! address at which it has answered. This module does no I/O.
//!
//! Invariant: once a peer has answered at an address, traffic stays there until the peer answers at
//! another address, or until neither the peer nor the book names that address any more. So a
//! mistyped record or move interrupts no working connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use epoch_core::NodeId;
use parking_lot::{Mutex, MutexGuard};

use super::book::{AddressBook, Roster};
use super::news::News;
use crate::Addresses;

/// The directory behind a lock. No other lock may be taken while this one is held.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedDirectory(Arc<Mutex<Directory>>);

impl SharedDirectory {
    pub(crate) fn new(me: NodeId, book: AddressBook) -> Self {
        Self(Arc::new(Mutex::new(Directory {
            me,
            given: book.moved(me).cloned(),
            book,
            ..Directory::default()
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Directory> {
        self.0.lock()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Directory {
    me: NodeId,
    pub(super) book: AddressBook,
    /// The membership that was applied last.
    applied: Roster,
    /// This node's own pending move, as it was on disk when the process started.
    given: Option<Addresses>,
    /// The addresses of this process, once it has chosen them.
    own: Option<Addresses>,
    /// The last address news that each peer sent.
    news: BTreeMap<NodeId, News>,
    /// The peer address at which each peer has answered.
    reached: BTreeMap<NodeId, String>,
}

impl Directory {
    /// Updates the book from the membership of the state that this process starts from.
    pub(crate) fn on_recovered(&mut self, roster: Roster) {
        self.book.drop_moves_before(roster.index);
        self.on_applied(roster);
    }

    pub(crate) fn on_applied(&mut self, roster: Roster) {
        self.book.on_committed(&roster, self.me);
        self.applied = roster;
    }

    pub(super) fn on_news(&mut self, peer: NodeId, news: News) {
        for (node, record) in &news.records {
            if self.book.records.get(node) != Some(record) {
                self.book.on_record(*node, record.clone());
                // Apply this node's last membership again, in case the peer's record is outdated. The
                // addresses may have been changed and changed back, and if this node skipped both
                // entries by installing a snapshot, it has seen neither change.
                self.book.on_committed(&self.applied, self.me);
            }
        }
        self.news.insert(peer, news);
    }

    pub(super) fn news_for(&self, peer: NodeId) -> News {
        let records = self.book.records.iter();
        let changed = records.filter(|(_, record)| record.since > 0);
        News {
            in_use: self.own.clone(),
            moved_after: self.book.moves.get(&self.me).map(|own| own.after),
            reached_you_at: self.reached.get(&peer).cloned(),
            records: changed
                .map(|(node, record)| (*node, record.clone()))
                .collect(),
        }
    }

    /// Records that a ping to `address` was answered. A late answer does not replace an address
    /// that a search has found since.
    pub(crate) fn on_answer(&mut self, peer: NodeId, address: &str) {
        if self.working(peer).is_none() {
            self.on_found(peer, address);
        }
    }

    pub(super) fn on_found(&mut self, peer: NodeId, address: &str) {
        self.reached.insert(peer, address.to_owned());
    }

    pub(super) fn take_own(&mut self) -> Addresses {
        let expected = self.book.expected(self.me).cloned().unwrap_or_default();
        if let Some(given) = self.given.take().filter(|given| *given != expected) {
            tracing::warn!(
                node = self.me,
                %given,
                recorded = %expected,
                "a move is ignored, because the cluster's record is newer. If you do want it, stop \
                 the node and run `epochd move` again"
            );
        }
        self.own.get_or_insert(expected).clone()
    }

    /// Returns the addresses that a node's last known process uses.
    pub(super) fn in_use(&self, node: NodeId) -> Option<&Addresses> {
        if node == self.me {
            return self.own.as_ref();
        }
        self.news.get(&node)?.in_use.as_ref()
    }

    /// Returns the peer addresses at which `peer` may be listening.
    pub(super) fn candidates(&self, peer: NodeId) -> impl Iterator<Item = &String> {
        let book = &self.book;
        let all = [self.in_use(peer), book.moved(peer), book.recorded(peer)];
        all.into_iter().flatten().map(|addresses| &addresses.peer)
    }

    /// The candidate addresses of all peers.
    pub(crate) fn all_candidates(&self) -> Vec<(NodeId, String)> {
        let peers = self.book.records.keys().filter(|node| **node != self.me);
        let of = |&peer| self.candidates(peer).map(move |at| (peer, at.clone()));
        peers.flat_map(of).collect()
    }

    fn working(&self, peer: NodeId) -> Option<&String> {
        let reached = self.reached.get(&peer)?;
        self.candidates(peer).find(|address| *address == reached)
    }

    /// Returns a node's addresses in the book, if they have ever changed.
    fn changed(&self, node: NodeId) -> Option<&Addresses> {
        let record = self.book.records.get(&node);
        let record = record.filter(|record| record.since > 0);
        let recorded = record.map(|record| &record.addresses);
        self.book.moved(node).or(recorded)
    }

    /// Returns the peer address at which to call `peer`. `logged` is its address in this node's log.
    pub(crate) fn route(&self, peer: NodeId, logged: &str) -> String {
        let changed = || Some(&self.changed(peer)?.peer);
        let known = self.working(peer).or_else(changed);
        known.map_or(logged, String::as_str).to_owned()
    }

    /// Returns a member's most likely current addresses. `logged` are its addresses in this node's log.
    pub(crate) fn locate(&self, node: NodeId, logged: &Addresses) -> Addresses {
        let likeliest = self.in_use(node).or(self.changed(node)).unwrap_or(logged);
        if node == self.me {
            return likeliest.clone();
        }
        Addresses {
            client: likeliest.client.clone(),
            peer: self.route(node, &logged.peer),
            admin: likeliest.admin.clone(),
        }
    }

    /// Returns the nodes that are using addresses from a move that is not recorded yet, and that have
    /// been reached at the new peer address. If this node is a majority by itself (`is_alone`), its own
    /// move counts without anyone having reached it.
    pub(super) fn proven_moves(&self, is_alone: bool) -> BTreeMap<NodeId, Addresses> {
        let proven = self.book.records.iter().filter_map(|(node, record)| {
            let in_use = self.in_use(*node)?;
            let address = Some(&in_use.peer);
            let is_proven = if *node == self.me {
                let mut news = self.news.values();
                self.book.moved(self.me) == Some(in_use)
                    && (is_alone || news.any(|news| news.reached_you_at.as_ref() == address))
            } else {
                self.news.get(node)?.moved_after? >= record.since
                    && self.reached.get(node) == address
            };
            (is_proven && *in_use != record.addresses).then(|| (*node, in_use.clone()))
        });
        proven.collect()
    }
}

#[cfg(test)]
mod tests;
