//! Records denied calls for operators: each is logged, and the latest are kept in memory.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use epoch_core::{Principal, Reason};
use epochd_consensus::clock;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use parking_lot::Mutex;

/// The most denials that are kept in memory. They must fit into one page of the API, because a client
/// may ask another node for the next page, and that node has other denials.
const KEPT_MAX: usize = 1_000;
/// A denied call's target is truncated to this many bytes.
const TARGET_BYTES_MAX: usize = 256;
/// The most denials logged per second, so that callers cannot fill the disk with log lines.
const LOGGED_PER_SECOND: NonZeroU32 = NonZeroU32::new(20).expect("not zero");

/// One denied call.
#[derive(Debug, Clone)]
pub struct Denial {
    /// The denial's sequence number, counted from 1 in each process.
    pub number: u64,
    /// When the call was denied, in milliseconds since 1970.
    pub time_ms: u64,
    /// The caller, if it is known.
    pub principal: Option<Principal>,
    /// The RPC's name, or the route's path.
    pub call: &'static str,
    /// What the call named, if anything, truncated to `TARGET_BYTES_MAX`.
    pub target: String,
    /// Why the call was denied.
    pub reason: Reason,
}

/// The latest denials of this node.
#[derive(Debug)]
pub struct Denials {
    /// The latest denials, oldest first.
    kept: Mutex<VecDeque<Denial>>,
    logged: DefaultDirectRateLimiter,
}

impl Default for Denials {
    fn default() -> Self {
        Self {
            kept: Mutex::default(),
            logged: RateLimiter::direct(Quota::per_second(LOGGED_PER_SECOND)),
        }
    }
}

impl Denials {
    /// Logs a denial, and keeps it in memory. If one principal is rate-limited several times in a
    /// row, only the first of those denials is kept, because the rest would push out all other
    /// denials.
    pub fn record(
        &self,
        principal: Option<&Principal>,
        call: &'static str,
        mut target: String,
        reason: Reason,
    ) {
        target.truncate(target.floor_char_boundary(TARGET_BYTES_MAX));
        if self.logged.check().is_ok() {
            let principal = principal.map(Principal::as_str);
            // The field is called `about`, because every log line already has a `target`: its
            // module.
            tracing::warn!(audit = true, principal, call, about = target, %reason, "denied");
        }
        let mut kept = self.kept.lock();
        let again = kept.back().is_some_and(|last| {
            last.reason == Reason::RateLimited
                && reason == Reason::RateLimited
                && last.principal.as_ref() == principal
        });
        if again {
            return;
        }

        let denial = Denial {
            number: kept.back().map_or(1, |last| last.number + 1),
            time_ms: clock::wall_ms(),
            principal: principal.cloned(),
            call,
            target,
            reason,
        };
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(denial);
    }

    /// Returns a page of denials numbered below `before`, newest first, and whether there are more.
    pub fn latest(&self, before: Option<u64>, limit: usize) -> (Vec<Denial>, bool) {
        let kept = self.kept.lock();
        let mut earlier = kept
            .iter()
            .rev()
            .filter(|denial| before.is_none_or(|before| denial.number < before));
        let page: Vec<_> = earlier.by_ref().take(limit).cloned().collect();
        (page, earlier.next().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_are_kept_and_paged() {
        let denials = Denials::default();
        for _ in 0..KEPT_MAX + 5 {
            let target = String::new();
            denials.record(None, "EpochService.Get", target, Reason::Unauthenticated);
        }
        let (page, more) = denials.latest(None, 2);
        let numbers: Vec<_> = page.iter().map(|denial| denial.number).collect();
        assert_eq!((numbers, more), (vec![1_005, 1_004], true));
        let (page, more) = denials.latest(Some(8), 5);
        let numbers: Vec<_> = page.iter().map(|denial| denial.number).collect();
        assert_eq!((numbers, more), (vec![7, 6], false));
    }

    #[test]
    fn targets_are_truncated_and_a_burst_of_one_caller_is_one_denial() {
        let denials = Denials::default();
        let [a, b] = ["a", "b"].map(|name| Principal::parse(name).unwrap());
        for who in [&a, &a, &b, &b, &a] {
            denials.record(Some(who), "Get", "x".to_owned(), Reason::RateLimited);
        }
        let long = "é".repeat(200);
        denials.record(Some(&a), "EpochService.Get", long, Reason::PermissionDenied);
        let (kept, _) = denials.latest(None, 10);
        let of = |denial: &Denial| denial.principal.clone().unwrap();
        let who: Vec<_> = kept.iter().map(of).collect();
        assert_eq!(who, [&a, &a, &b, &a].map(Clone::clone));
        assert_eq!(kept[0].target, "é".repeat(128));
    }
}
