//! A session's grants as this client knows them, and their digest for keepalives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use epoch_core::{Epoch, GrantsDigest, Scope};
use epoch_proto::v1;
use tokio::sync::Notify;

use super::grant::{GrantHandle, SharedGrant};
use super::holdings::Holding;
use crate::event::EventKind;
use crate::loss::{GrantLoss, Loss};

/// A loss notice rarely overtakes the answer to its acquire, so few are remembered.
const LOST_EARLY_MAX: usize = 64;
/// After each futile listing, 1, 2, 4 and up to this many digest mismatches are ignored.
const SKIPS_MAX: u32 = 64;

/// Names a grant in its session.
pub(super) type GrantKey = (Scope, Epoch);

/// The grants of a session.
#[derive(Debug, Default)]
pub(super) struct GrantRegistry {
    /// A session has at most one grant of a scope at a time.
    live: BTreeMap<Scope, LiveGrant>,
    /// Grants that the cluster counts as the session's, but that have no handle here. They are part
    /// of the digest, so that it matches the cluster's and reveals the next change.
    detached: BTreeMap<GrantKey, DetachedGrant>,
    /// Covers `live` and `detached`.
    digest: GrantsDigest,
    /// How often the digest has changed. The digest alone cannot show an acquire and its release.
    changes: u64,
    refreshes: BTreeSet<(u64, Scope)>,
    listing: ListingState,
    unclaimed_signal: Arc<Notify>,
    /// The latest loss notices that arrived before the answer to their acquire.
    lost_early: VecDeque<GrantKey>,
}

#[derive(Debug)]
enum DetachedGrant {
    /// Given up here, but the cluster is not known to have ended it.
    GivenUp,
    Unclaimed(Holding),
}

#[derive(Debug)]
struct LiveGrant {
    grant: Arc<SharedGrant>,
    handle: Weak<GrantHandle>,
    refresh_ms: Option<u64>,
}

/// Decides when to list the session's grants: once for each new digest mismatch, and with
/// exponential backoff for a mismatch that a listing did not explain.
#[derive(Debug, Default)]
struct ListingState {
    in_flight: bool,
    /// Consecutive listings that explained nothing.
    futile_count: u32,
    /// Mismatches still to ignore, as long as the digest is unchanged since the last listing.
    skips_left: u32,
    /// The value of `changes` at the last keepalive, at the keepalive with the mismatch, and at the
    /// last listing.
    changes_at_keepalive: u64,
    changes_at_mismatch: u64,
    changes_at_listing: u64,
    /// Grants that ended during the listing, which may still show them.
    ended: BTreeSet<GrantKey>,
}

impl GrantRegistry {
    /// The digest for a keepalive that is sent now.
    pub(super) fn digest_to_send(&mut self) -> GrantsDigest {
        self.listing.changes_at_keepalive = self.changes;
        self.digest
    }

    fn add_to_digest(&mut self, key: &GrantKey) {
        self.digest = self.digest.with(key.0.as_str(), key.1);
        self.changes += 1;
    }

    /// Grants that never had a handle here, by scope.
    pub(super) fn unclaimed(&self) -> Vec<Holding> {
        let unclaimed = self.detached.values().filter_map(|other| match other {
            DetachedGrant::GivenUp => None,
            DetachedGrant::Unclaimed(holding) => Some(holding.clone()),
        });
        unclaimed.collect()
    }

    /// Notified whenever an unclaimed grant is found.
    pub(super) fn unclaimed_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.unclaimed_signal)
    }

    /// A live grant, with its handle if it has one.
    pub(super) fn live(
        &self,
        key: &GrantKey,
    ) -> Option<(Arc<SharedGrant>, Option<Arc<GrantHandle>>)> {
        let entry = self.live.get(&key.0)?;
        (entry.grant.key() == *key).then(|| (Arc::clone(&entry.grant), entry.handle.upgrade()))
    }

    pub(super) fn has_live_grants(&self) -> bool {
        !self.live.is_empty()
    }

    pub(super) fn live_grants(&self) -> Vec<Arc<SharedGrant>> {
        self.live.values().map(|it| Arc::clone(&it.grant)).collect()
    }

    /// Adds an acquired grant, or gives a live one a new handle. Of two grants of one scope, the
    /// one with the lower epoch is lost.
    pub(super) fn insert(&mut self, grant: &Arc<SharedGrant>, handle: Weak<GrantHandle>) {
        let key = grant.key();
        if self.lost_early.contains(&key) {
            // Rolled-back disks can bring a lost grant back. Dropping its handle must then release it.
            if let Some(listed) = self.detached.get_mut(&key) {
                *listed = DetachedGrant::GivenUp;
            }
            return grant.lose(GrantLoss::Superseded);
        }
        match self.live.get_mut(&key.0) {
            Some(live) if live.grant.epoch() > key.1 => return grant.lose(GrantLoss::Superseded),
            Some(live) if live.grant.epoch() == key.1 => {
                live.handle = handle;
                return;
            }
            Some(live) => {
                let older = live.grant.key();
                self.end(&older, GrantLoss::Superseded);
            }
            None => {}
        }
        if self.detached.remove(&key).is_none() {
            self.add_to_digest(&key);
        }
        let entry = LiveGrant {
            grant: Arc::clone(grant),
            handle,
            refresh_ms: None,
        };
        self.live.insert(key.0, entry);
    }

    /// Records that a grant has ended in the cluster.
    pub(super) fn end(&mut self, key: &GrantKey, loss: GrantLoss) {
        self.give_up(key, loss);
        if self.detached.remove(key).is_some() {
            self.digest = self.digest.without(key.0.as_str(), key.1);
            self.changes += 1;
            if self.listing.in_flight {
                self.listing.ended.insert(key.clone());
            }
        }
    }

    /// Applies a loss notice from the keepalive stream.
    pub(super) fn loss_notified(&mut self, lost: &v1::LostGrant) {
        let (Ok(scope), Ok(epoch)) = (Scope::parse(&lost.scope), Epoch::new(lost.epoch)) else {
            return;
        };
        let key = (scope, epoch);
        if self.is_live(&key) || self.detached.contains_key(&key) {
            let loss = match lost.kind.as_str() {
                kind if kind == EventKind::Transferred.as_str() => GrantLoss::Transferred,
                kind if kind == EventKind::Expired.as_str() => GrantLoss::Session(Loss::Expired),
                _ => GrantLoss::Superseded,
            };
            return self.end(&key, loss);
        }
        if self.lost_early.len() == LOST_EARLY_MAX {
            self.lost_early.pop_front();
        }
        self.lost_early.push_back(key);
    }

    /// Loses a grant here. The cluster may still count it as the session's.
    pub(super) fn give_up(&mut self, key: &GrantKey, loss: GrantLoss) {
        if !self.is_live(key) {
            return;
        }
        if let Some(entry) = self.live.remove(&key.0) {
            entry.grant.lose(loss);
            if let Some(refresh_ms) = entry.refresh_ms {
                self.refreshes.remove(&(refresh_ms, key.0.clone()));
            }
        }
        self.detached.insert(key.clone(), DetachedGrant::GivenUp);
    }

    /// Gives up the grant of a dropped handle, unless a newer handle has taken it over. Returns
    /// whether it still needs a release: it is given up, and not known to have ended in the
    /// cluster.
    pub(super) fn handle_dropped(&mut self, key: &GrantKey, handle: &GrantHandle) -> bool {
        let entry = self.live.get(&key.0);
        if entry.is_some_and(|entry| std::ptr::eq(entry.handle.as_ptr(), handle)) {
            self.give_up(key, GrantLoss::Released);
        }
        matches!(self.detached.get(key), Some(DetachedGrant::GivenUp))
    }

    fn is_live(&self, (scope, epoch): &GrantKey) -> bool {
        let entry = self.live.get(scope);
        entry.is_some_and(|entry| entry.grant.epoch() == *epoch)
    }

    /// Records a digest mismatch, and returns whether to list the grants. If so,
    /// [`reconcile`](Self::reconcile) or [`listing_failed`](Self::listing_failed) must follow.
    pub(super) fn digest_differs(&mut self) -> bool {
        let listing = &mut self.listing;
        if listing.in_flight {
            return false;
        }
        if listing.skips_left > 0 && listing.changes_at_listing == self.changes {
            listing.skips_left -= 1;
            return false;
        }
        listing.in_flight = true;
        listing.changes_at_mismatch = listing.changes_at_keepalive;
        true
    }

    pub(super) fn digest_matches(&mut self) {
        self.listing.futile_count = 0;
        self.listing.skips_left = 0;
    }

    /// Every grant that the cluster should count as the session's now.
    pub(super) fn keys(&self) -> Vec<GrantKey> {
        let live = self.live.values().map(|entry| entry.grant.key());
        live.chain(self.detached.keys().cloned()).collect()
    }

    /// Applies a listing that was requested when [`keys`](Self::keys) returned `expected`. Grants
    /// acquired since then are not lost by it, and grants that ended since do not come back.
    pub(super) fn reconcile(&mut self, expected: &[GrantKey], holdings: Vec<Holding>) {
        let keyed = |holding: Holding| ((holding.scope.clone(), holding.epoch), holding);
        let listed: BTreeMap<GrantKey, Holding> = holdings.into_iter().map(keyed).collect();
        self.listing.in_flight = false;
        let ended = std::mem::take(&mut self.listing.ended);
        for key in expected {
            if !listed.contains_key(key) {
                self.end(key, GrantLoss::Superseded);
            }
        }
        for (key, unclaimed) in listed {
            if self.is_live(&key) || ended.contains(&key) {
                continue;
            }
            match self.detached.get_mut(&key) {
                Some(DetachedGrant::GivenUp) => {}
                Some(DetachedGrant::Unclaimed(known)) => *known = unclaimed,
                None => {
                    self.add_to_digest(&key);
                    self.detached
                        .insert(key, DetachedGrant::Unclaimed(unclaimed));
                    self.unclaimed_signal.notify_waiters();
                }
            }
        }
        let listing = &mut self.listing;
        listing.changes_at_listing = self.changes;
        // Any change since that keepalive explains the mismatch.
        if listing.changes_at_mismatch == self.changes {
            listing.skips_left = 2_u32.saturating_pow(listing.futile_count).min(SKIPS_MAX);
            listing.futile_count = listing.futile_count.saturating_add(1);
        } else {
            listing.futile_count = 0;
        }
    }

    pub(super) fn listing_failed(&mut self) {
        self.listing.in_flight = false;
        self.listing.ended.clear();
    }

    /// Schedules the next refresh of a live grant's certificate. Returns whether it is the
    /// session's earliest.
    pub(super) fn schedule_refresh(&mut self, key: &GrantKey, at_ms: u64) -> bool {
        let live = self.live.get_mut(&key.0);
        let Some(entry) = live.filter(|entry| entry.grant.epoch() == key.1) else {
            return false;
        };
        let planned = (at_ms, key.0.clone());
        if let Some(before_ms) = entry.refresh_ms.replace(at_ms) {
            self.refreshes.remove(&(before_ms, key.0.clone()));
        }
        self.refreshes.insert(planned.clone());
        self.refreshes.first() == Some(&planned)
    }

    /// When the next certificate refresh is due.
    pub(super) fn refresh_ms(&self) -> Option<u64> {
        self.refreshes.first().map(|(at_ms, _)| *at_ms)
    }

    /// Takes the grants whose refresh is due. The caller schedules their next one.
    pub(super) fn take_refreshes(&mut self, now_ms: u64) -> Vec<Arc<SharedGrant>> {
        let mut due = Vec::new();
        while self.refresh_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, scope)) = self.refreshes.pop_first()
        {
            if let Some(entry) = self.live.get_mut(&scope) {
                entry.refresh_ms = None;
                due.push(Arc::clone(&entry.grant));
            }
        }
        due
    }
}
