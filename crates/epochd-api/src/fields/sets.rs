//! Parses sets of scopes, and remembers the latest. The agents of a pool all send the same set, so
//! their calls share one copy of it, and only the first call checks its names.

use std::collections::VecDeque;

use epoch_core::{ScopeSet, ScopeSetError};
use epoch_proto::v1;
use parking_lot::Mutex;

/// A lookup compares the request with each of these sets, and most comparisons end at once.
const RECENT_MAX: usize = 32;

static RECENT: Mutex<VecDeque<ScopeSet>> = Mutex::new(VecDeque::new());

pub(super) fn parse(sent: &v1::ScopeSet) -> Result<ScopeSet, ScopeSetError> {
    let is_sent = |set: &&ScopeSet| {
        set.scopes().len() == sent.names.len()
            && set.prefix() == sent.prefix
            && set.names().eq(&sent.names)
    };
    if let Some(known) = RECENT.lock().iter().find(is_sent) {
        return Ok(known.clone());
    }
    let parsed = ScopeSet::try_from(sent)?;
    let mut recent = RECENT.lock();
    // The caller may have sent a known set in another order.
    if let Some(known) = recent.iter().find(|set| **set == parsed) {
        return Ok(known.clone());
    }
    recent.truncate(RECENT_MAX - 1);
    recent.push_front(parsed.clone());
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_share_a_set_only_if_it_has_the_same_scopes() {
        let set = |prefix: &str, names: &[&str]| {
            let prefix = prefix.to_owned();
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            parse(&v1::ScopeSet { prefix, names }).unwrap()
        };
        let first = set("a/", &["1", "2"]);
        for same in [set("a/", &["1", "2"]), set("", &["a/2", "a/1"])] {
            assert!(std::ptr::eq(first.scopes(), same.scopes()));
        }
        for other in [set("b/", &["1", "2"]), set("a/", &["1", "3"])] {
            assert_ne!(first, other);
        }
    }
}
