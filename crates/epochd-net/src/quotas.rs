//! A limited resource that all callers share. No principal gets more than half of it, so that one
//! tenant cannot lock out the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use epoch_core::Principal;
use parking_lot::Mutex;

/// A fixed number of permits. Anonymous callers, as in a cluster without permissions, may take all
/// of the permits.
#[derive(Debug)]
pub struct Quota {
    limit: usize,
    usage: Arc<Mutex<QuotaUsage>>,
}

#[derive(Debug, Default)]
struct QuotaUsage {
    total: usize,
    by_principal: BTreeMap<Principal, usize>,
}

/// A permit, which returns to its quota when dropped.
#[derive(Debug)]
pub struct QuotaPermit {
    usage: Arc<Mutex<QuotaUsage>>,
    owner: Option<Principal>,
}

impl Quota {
    /// A quota of `limit` permits.
    pub fn new(limit: usize) -> Self {
        let usage = Arc::default();
        Self { limit, usage }
    }

    /// Takes a permit. Returns `None` if all permits are taken, or if the principal already has
    /// half of them.
    pub fn try_acquire(&self, owner: Option<&Principal>) -> Option<QuotaPermit> {
        let mut usage = self.usage.lock();
        if usage.total >= self.limit {
            return None;
        }
        if let Some(owner) = owner {
            let taken = usage.by_principal.entry(owner.clone()).or_default();
            if *taken >= self.limit.div_ceil(2) {
                return None;
            }
            *taken += 1;
        }
        usage.total += 1;
        Some(QuotaPermit {
            usage: Arc::clone(&self.usage),
            owner: owner.cloned(),
        })
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.total -= 1;
        if let Some(owner) = &self.owner {
            match usage.by_principal.get_mut(owner) {
                Some(taken) if *taken > 1 => *taken -= 1,
                _ => drop(usage.by_principal.remove(owner)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_gets_at_most_half_and_anonymous_callers_get_all() {
        let [a, b] = ["a", "b"].map(|name| Principal::parse(name).ok());
        let quota = Quota::new(4);
        let take = |who: &Option<Principal>| quota.try_acquire(who.as_ref());
        let [a1, a2, b1, anonymous] = [&a, &a, &b, &None].map(|who| take(who).unwrap());
        assert!(take(&b).is_none(), "all are taken");
        drop(anonymous);
        assert!(take(&a).is_none(), "it has its half");
        drop(a1);
        drop(take(&a).unwrap());
        drop(a2);
        drop(b1);
        assert!(quota.usage.lock().by_principal.is_empty());
        assert!(
            [None, None, None, None]
                .map(|who| take(&who))
                .iter()
                .all(Option::is_some)
        );
    }
}
