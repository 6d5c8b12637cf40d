//! A session's grants as this client knows them, and their digest for keepalives.
//!
//! Invariant: the digest covers every grant that the cluster is believed to count as the session's,
//! whether or not the user has a handle for it. Keepalives carry the digest, and a mismatch makes
//! the client list its grants. That is how it finds a revoke whose notice was lost, or a grant that
//! was transferred to it. A digest that left a grant out would always differ, and so reveal
//! nothing.
//!
//! | A grant is | when | In the digest |
//! | --- | --- | --- |
//! | live | the user may work under it | yes |
//! | given up | it is lost locally, and the cluster has not confirmed its end | yes |
//! | unclaimed | the cluster lists it, and the user has not adopted it | yes |
//! | ended | the cluster no longer has it | no |
//!
//! Answers, loss notices and listings can arrive in any order. So a listing marks a grant as ended
//! only if the client knew that grant before it requested the listing. And a loss notice for an
//! unknown grant is kept until the answer to that grant's acquire arrives.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use epoch_core::{Epoch, GrantsDigest, Scope};
use epoch_proto::v1;
use tokio::sync::Notify;

use super::grant::{GrantKey, SharedGrant};
use super::holding::Holding;
use super::listing::ListingState;
use crate::event::EventKind;
use crate::loss::{GrantLoss, Loss};

/// The most loss notices that are remembered for unknown grants. A notice rarely overtakes the
/// answer to its acquire, so few suffice.
const LOST_EARLY_MAX: usize = 64;

/// The user's handle of a grant. The registry only hands it back and compares its address, so it
/// does not depend on the handle's type.
type AnyHandle = dyn Any + Send + Sync;

/// The grants of a session.
#[derive(Debug, Default)]
pub(crate) struct GrantRegistry {
    /// The live grants by scope. A session has at most one grant of a scope at a time.
    live: BTreeMap<Scope, LiveGrant>,
    /// Grants that the cluster counts as the session's, but that have no handle here. They are part
    /// of the digest, so that it matches the cluster's and reveals the next change.
    detached: BTreeMap<GrantKey, DetachedGrant>,
    /// The digest of the grants in `live` and `detached`.
    digest: GrantsDigest,
    /// How often the digest has changed. The digest alone cannot show that, because an acquire
    /// followed by its release leaves it as it was.
    changes: u64,
    /// When each live grant's certificate is refreshed next, the earliest first.
    refreshes: BTreeSet<(u64, Scope)>,
    listing: ListingState,
    unclaimed_signal: Arc<Notify>,
    /// The latest loss notices that arrived before the answer to their acquire.
    lost_early: VecDeque<GrantKey>,
}

#[derive(Debug)]
enum DetachedGrant {
    /// The client has given the grant up, but the cluster is not known to have ended it.
    GivenUp,
    Unclaimed(Holding),
}

#[derive(Debug)]
struct LiveGrant {
    grant: Arc<SharedGrant>,
    handle: Weak<AnyHandle>,
    refresh_ms: Option<u64>,
}

impl GrantRegistry {
    /// The digest for a keepalive that is sent now.
    pub(crate) fn digest_to_send(&mut self) -> GrantsDigest {
        self.listing.digest_sent(self.changes);
        self.digest
    }

    fn add_to_digest(&mut self, key: &GrantKey) {
        self.digest = self.digest.with(key.scope.as_str(), key.epoch);
        self.changes += 1;
    }

    /// Returns the grants that have never had a handle in this process, ordered by scope.
    pub(crate) fn unclaimed(&self) -> Vec<Holding> {
        let unclaimed = self
            .detached
            .values()
            .filter_map(|detached| match detached {
                DetachedGrant::GivenUp => None,
                DetachedGrant::Unclaimed(holding) => Some(holding.clone()),
            });
        unclaimed.collect()
    }

    /// Notified whenever an unclaimed grant is found.
    pub(crate) fn unclaimed_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.unclaimed_signal)
    }

    /// A live grant, with its handle if it has one.
    pub(crate) fn live(
        &self,
        key: &GrantKey,
    ) -> Option<(Arc<SharedGrant>, Option<Arc<AnyHandle>>)> {
        let live = self.live.get(&key.scope)?;
        (live.grant.key() == *key).then(|| (Arc::clone(&live.grant), live.handle.upgrade()))
    }

    pub(crate) fn has_live_grants(&self) -> bool {
        !self.live.is_empty()
    }

    pub(crate) fn has_live_grant_beside(&self, scope: &Scope) -> bool {
        self.live.keys().any(|other| other != scope)
    }

    pub(crate) fn live_grants(&self) -> Vec<Arc<SharedGrant>> {
        self.live
            .values()
            .map(|live| Arc::clone(&live.grant))
            .collect()
    }

    /// Adds an acquired grant, or gives a new handle to a grant that is already live. If the
    /// session then has two grants of one scope, the one with the lower epoch is marked as lost.
    pub(crate) fn insert(&mut self, grant: &Arc<SharedGrant>, handle: Weak<AnyHandle>) {
        let key = grant.key();
        if self.lost_early.contains(&key) {
            // If the cluster's disks were rolled back, the cluster may list this lost grant again.
            // Mark it as given up, so that dropping its handle releases it.
            if let Some(listed) = self.detached.get_mut(&key) {
                *listed = DetachedGrant::GivenUp;
            }
            return grant.lose(GrantLoss::Superseded);
        }
        match self.live.get_mut(&key.scope) {
            Some(live) if live.grant.epoch() > key.epoch => {
                return grant.lose(GrantLoss::Superseded);
            }
            Some(live) if live.grant.epoch() == key.epoch => {
                live.handle = handle;
                return;
            }
            Some(live) => {
                let earlier = live.grant.key();
                self.end(&earlier, GrantLoss::Superseded);
            }
            None => {}
        }
        if self.detached.remove(&key).is_none() {
            self.add_to_digest(&key);
        }
        let live = LiveGrant {
            grant: Arc::clone(grant),
            handle,
            refresh_ms: None,
        };
        self.live.insert(key.scope, live);
    }

    /// Records that a grant has ended in the cluster.
    pub(crate) fn end(&mut self, key: &GrantKey, loss: GrantLoss) {
        self.give_up(key, loss);
        if self.detached.remove(key).is_some() {
            self.digest = self.digest.without(key.scope.as_str(), key.epoch);
            self.changes += 1;
            self.listing.grant_ended(key);
        }
    }

    /// Applies a loss notice from the keepalive stream.
    pub(crate) fn loss_notified(&mut self, lost: &v1::LostGrant) {
        let Ok(scope) = Scope::parse(&lost.scope) else {
            return;
        };
        let Ok(epoch) = Epoch::new(lost.epoch) else {
            return;
        };
        let key = GrantKey { scope, epoch };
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

    /// Marks a grant as lost locally. The cluster may still count it as the session's.
    pub(crate) fn give_up(&mut self, key: &GrantKey, loss: GrantLoss) {
        if !self.is_live(key) {
            return;
        }
        if let Some(live) = self.live.remove(&key.scope) {
            live.grant.lose(loss);
            if let Some(refresh_ms) = live.refresh_ms {
                self.refreshes.remove(&(refresh_ms, key.scope.clone()));
            }
        }
        self.detached.insert(key.clone(), DetachedGrant::GivenUp);
    }

    /// Gives up the grant of a dropped handle, unless a newer handle has taken it over. Returns
    /// whether it still needs a release: it is given up, and not known to have ended in the
    /// cluster.
    pub(crate) fn handle_dropped(&mut self, key: &GrantKey, handle: &AnyHandle) -> bool {
        let live = self.live.get(&key.scope);
        if live.is_some_and(|live| std::ptr::addr_eq(live.handle.as_ptr(), handle)) {
            self.give_up(key, GrantLoss::Released);
        }
        matches!(self.detached.get(key), Some(DetachedGrant::GivenUp))
    }

    fn is_live(&self, key: &GrantKey) -> bool {
        let live = self.live.get(&key.scope);
        live.is_some_and(|live| live.grant.epoch() == key.epoch)
    }

    /// Records a digest mismatch, and returns whether to list the grants. If so,
    /// [`reconcile`](Self::reconcile) or [`listing_failed`](Self::listing_failed) must follow.
    pub(crate) fn digest_differs(&mut self) -> bool {
        self.listing.digest_differs(self.changes)
    }

    pub(crate) fn digest_matches(&mut self) {
        self.listing.digest_matches();
    }

    /// Every grant that the cluster should count as the session's now.
    pub(crate) fn keys(&self) -> Vec<GrantKey> {
        let live = self.live.values().map(|live| live.grant.key());
        live.chain(self.detached.keys().cloned()).collect()
    }

    /// Applies a listing that was requested when [`keys`](Self::keys) returned `expected`. Grants
    /// acquired since then are not marked as lost, and grants that ended since then do not come
    /// back.
    pub(crate) fn reconcile(&mut self, expected: &[GrantKey], holdings: Vec<Holding>) {
        let keyed = |holding: Holding| {
            let key = GrantKey {
                scope: holding.scope.clone(),
                epoch: holding.epoch,
            };
            (key, holding)
        };
        let listed: BTreeMap<GrantKey, Holding> = holdings.into_iter().map(keyed).collect();
        let ended = self.listing.finish();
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
        self.listing.applied(self.changes);
    }

    pub(crate) fn listing_failed(&mut self) {
        self.listing.finish();
    }

    /// Schedules the next refresh of a live grant's certificate. Returns whether it is the
    /// session's earliest.
    pub(crate) fn schedule_refresh(&mut self, key: &GrantKey, at_ms: u64) -> bool {
        let live = self.live.get_mut(&key.scope);
        let Some(live) = live.filter(|live| live.grant.epoch() == key.epoch) else {
            return false;
        };
        let planned = (at_ms, key.scope.clone());
        if let Some(before_ms) = live.refresh_ms.replace(at_ms) {
            self.refreshes.remove(&(before_ms, key.scope.clone()));
        }
        self.refreshes.insert(planned.clone());
        self.refreshes.first() == Some(&planned)
    }

    /// When the next certificate refresh is due.
    pub(crate) fn refresh_ms(&self) -> Option<u64> {
        self.refreshes.first().map(|(at_ms, _)| *at_ms)
    }

    /// Removes and returns the grants whose certificate refresh is due. The caller schedules each
    /// grant's next refresh.
    pub(crate) fn take_refreshes(&mut self, now_ms: u64) -> Vec<Arc<SharedGrant>> {
        let mut due = Vec::new();
        while self.refresh_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, scope)) = self.refreshes.pop_first()
        {
            if let Some(live) = self.live.get_mut(&scope) {
                live.refresh_ms = None;
                due.push(Arc::clone(&live.grant));
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::session_state::certificate::CurrentCertificate;
    use crate::session_state::grant::{GrantIdentity, GrantOptions};
    use crate::wire;

    #[test]
    fn a_lost_grant_that_the_cluster_lists_again_is_given_up_when_it_is_adopted() {
        let holding = Holding {
            scope: Scope::parse("a").unwrap(),
            epoch: Epoch::new(7).unwrap(),
            request_id: None,
            position: wire::position(Some(v1::Position::default())).unwrap(),
            metadata: String::new(),
        };
        let id = GrantIdentity {
            scope: holding.scope.clone(),
            epoch: holding.epoch,
            incarnation: "01a2bf0c-4c46-70b5-b440-2e2919938696".parse().unwrap(),
            position: holding.position,
        };
        let certificate = CurrentCertificate {
            token: "".into(),
            requested_ms: 0,
        };
        let session_lost = CancellationToken::new();
        let grant = Arc::new(SharedGrant::new(
            id,
            &GrantOptions::default(),
            certificate,
            &session_lost,
        ));
        let mut registry = GrantRegistry::default();
        registry.loss_notified(&v1::LostGrant {
            scope: "a".to_owned(),
            epoch: 7,
            ..v1::LostGrant::default()
        });
        registry.reconcile(&[], vec![holding]);
        registry.insert(&grant, Weak::<()>::new());
        assert!(grant.is_lost());
        assert_eq!(registry.unclaimed(), []);
        assert_eq!(registry.keys(), [grant.key()]);
    }
}
