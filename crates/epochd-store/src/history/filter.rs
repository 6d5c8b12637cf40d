//! A Bloom filter over the grants that ended in one block. It lets a search skip most blocks.

use bytes::Bytes;
use epochd_history::{LoggedGrant, Query, Scopes};
use serde::{Deserialize, Serialize};

/// The filter's size in bytes for each key. With this size and `PROBES` probes, about one block in
/// a thousand is a false positive.
const BYTES_PER_KEY: usize = 2;
const PROBES: u64 = 6;
/// How many prefixes of a scope are also keys in the filter. Each prefix ends at a slash: `a/b/c/d`
/// gives `a/` and `a/b/`.
const PREFIX_DEPTH: usize = 2;

/// The hash of a scope, a prefix or a holder.
pub(super) type Key = u32;

fn key(text: &str) -> Key {
    crc32c::crc32c(text.as_bytes())
}

fn prefixes(scope: &str) -> impl Iterator<Item = &str> {
    let slashes = scope.match_indices('/').take(PREFIX_DEPTH);
    slashes.map(|(at, _)| &scope[..=at])
}

pub(super) fn keys_of(grant: &LoggedGrant<'_>) -> impl Iterator<Item = Key> {
    prefixes(&grant.scope)
        .chain([&*grant.scope, &*grant.holder])
        .map(key)
}

/// Returns the keys that the filter must contain if its block has a grant that matches `query`.
pub(super) fn keys_for(query: &Query) -> Vec<Key> {
    let scope = match &query.scopes {
        Scopes::One(scope) => Some(scope.as_str()),
        Scopes::Prefix(prefix) => prefixes(prefix).last(),
    };
    scope
        .into_iter()
        .chain(query.holder.as_deref())
        .map(key)
        .collect()
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Filter(Bytes);

impl Filter {
    pub(super) fn new(mut keys: Vec<Key>) -> Self {
        keys.sort_unstable();
        keys.dedup();
        let length = keys.len() * BYTES_PER_KEY;
        let mut bytes = vec![0; length];
        for (byte, bit) in keys.into_iter().flat_map(|key| probes(key, length)) {
            bytes[byte] |= bit;
        }
        Self(bytes.into())
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn may_have(&self, key: Key) -> bool {
        probes(key, self.0.len())
            .all(|(byte, bit)| self.0.get(byte).is_some_and(|bits| bits & bit != 0))
    }
}

/// The bits that a key sets in a filter of `length` bytes. Filters are stored, so this function
/// must never change.
fn probes(key: Key, length: usize) -> impl Iterator<Item = (usize, u8)> {
    (0..PROBES).scan(u64::from(key), move |mixed, _| {
        *mixed = (*mixed ^ (*mixed >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let byte = ((*mixed >> 40) as usize * length) >> 24;
        Some((byte, 1 << ((*mixed >> 37) & 7)))
    })
}
