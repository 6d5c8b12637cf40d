//! Finding a key in one node. In a large state, most of the time is spent on cache misses that
//! happen one after another, not on comparisons.

use std::cmp::Ordering;
use std::hint::black_box;

use epoch_core::Scope;

use super::width::SPLIT_AT;

/// The longest shared prefix that a node stores. If the names share a longer prefix, their heads
/// (the next four bytes) may be equal, and then the whole names are compared. With this bound, a
/// node's header fits into 256 bytes.
const PREFIX_BYTES_MAX: usize = 40;

/// A method of searching a tree node's entries, together with the data that the node keeps for that
/// search.
pub(crate) trait Search<K>: Clone {
    fn of<T>(entries: &[(K, T)]) -> Self;

    /// The key's position, or where it belongs.
    fn find<T>(&self, entries: &[(K, T)], key: &K) -> Result<usize, usize>;

    /// Called after a new entry was inserted at position `at`.
    fn inserted<T>(&mut self, _entries: &[(K, T)], _at: usize) {}

    fn removed(&mut self, _at: usize) {}

    /// Reads each cache line of `self`, only to bring it into the cache.
    fn touch(&self) {}

    /// Brings what a key points to into the cache.
    fn touch_key(_key: &K) {}

    /// Brings the entries into the cache, but not what they point to.
    fn touch_entries<T>(_entries: &[(K, T)]) {}
}

/// Compares the keys themselves.
#[derive(Clone)]
pub(crate) struct Direct;

impl<K: Ord> Search<K> for Direct {
    fn of<T>(_entries: &[(K, T)]) -> Self {
        Self
    }

    fn find<T>(&self, entries: &[(K, T)], key: &K) -> Result<usize, usize> {
        let at = count_while(entries, |other| other < key);
        match entries.get(at) {
            Some((other, _)) if other == key => Ok(at),
            _ => Err(at),
        }
    }
}

/// Like `partition_point`, but scans in fixed strides, so that no read has to wait for the result
/// of the previous one.
pub(super) fn count_while<K, T>(entries: &[(K, T)], holds: impl Fn(&K) -> bool) -> usize {
    const STRIDE: usize = 4;
    // Use plain loops: iterator adapters would be compiled anew for each caller's closure, and
    // there are hundreds of those closures.
    let mut count = 0;
    while let Some((key, _)) = entries.get(count + STRIDE - 1)
        && holds(key)
    {
        count += STRIDE;
    }
    while let Some((key, _)) = entries.get(count)
        && holds(key)
    {
        count += 1;
    }
    count
}

/// Searches a node's scopes by four bytes of each name. It rarely has to read the names themselves,
/// each of which is a separate allocation.
#[derive(Clone)]
pub(crate) struct ByHeads {
    /// A prefix that all names in the node share.
    prefix: [u8; PREFIX_BYTES_MAX],
    prefix_len: usize,
    /// The four bytes that follow the prefix in each name. Unused slots hold `u32::MAX`, which no
    /// UTF-8 text produces. A node with more entries than slots is split before its next search.
    heads: [u32; SPLIT_AT],
}

impl ByHeads {
    fn prefix(&self) -> &[u8] {
        self.prefix.split_at(self.prefix_len).0
    }
}

impl Search<Scope> for ByHeads {
    fn of<T>(entries: &[(Scope, T)]) -> Self {
        let [first, last] = [entries.first(), entries.last()]
            .map(|entry| entry.map_or(&[][..], |(scope, _)| name(scope)));
        let shared = first.iter().zip(last).take_while(|(a, b)| a == b);
        let prefix_len = shared.count().min(PREFIX_BYTES_MAX);
        let mut prefix = [0; _];
        let mut heads = [u32::MAX; _];
        for (to, byte) in prefix.iter_mut().zip(first) {
            *to = *byte;
        }
        for (to, (scope, _)) in heads.iter_mut().zip(entries) {
            *to = head(name(scope).split_at(prefix_len).1);
        }
        Self {
            prefix,
            prefix_len,
            heads,
        }
    }

    fn find<T>(&self, entries: &[(Scope, T)], key: &Scope) -> Result<usize, usize> {
        let (start, rest) = name(key).split_at(self.prefix_len.min(name(key).len()));
        let head = head(rest);
        let lower: u32 = self
            .heads
            .iter()
            .map(|other| u32::from(*other < head))
            .sum();
        let lower = usize::try_from(lower).unwrap_or_default();
        match start.cmp(self.prefix()) {
            Ordering::Less => Err(0),
            Ordering::Greater => Err(entries.len()),
            Ordering::Equal => {
                let later = self.heads.iter().skip(lower);
                let ties = later.take_while(|other| **other == head).count();
                let ties = entries.get(lower..lower + ties).unwrap_or_default();
                let found = ties.binary_search_by(|(other, _)| other.cmp(key));
                found.map(|at| lower + at).map_err(|at| lower + at)
            }
        }
    }

    fn inserted<T>(&mut self, entries: &[(Scope, T)], at: usize) {
        let new = entries.get(at).map(|(scope, _)| name(scope));
        let rest = new.and_then(|name| name.strip_prefix(self.prefix()));
        self.heads.copy_within(at..SPLIT_AT - 1, at + 1);
        match (rest, self.heads.get_mut(at)) {
            (Some(rest), Some(to)) => *to = head(rest),
            _ => *self = Self::of(entries),
        }
    }

    fn removed(&mut self, at: usize) {
        self.heads.copy_within(at + 1.., at);
        self.heads[SPLIT_AT - 1] = u32::MAX;
    }

    fn touch(&self) {
        let heads = self.heads.iter().step_by(16).chain(self.heads.last());
        black_box((self.prefix_len, self.prefix[0]));
        black_box(heads.fold(0, |all, head| all ^ head));
    }

    fn touch_key(scope: &Scope) {
        black_box(name(scope).first().copied());
    }

    fn touch_entries<T>(entries: &[(Scope, T)]) {
        let lengths = entries.iter().map(|(scope, _)| name(scope).len());
        black_box(lengths.fold(0, |all, len| all ^ len));
    }
}

fn name(scope: &Scope) -> &[u8] {
    scope.as_str().as_bytes()
}

/// The first four bytes, padded with zeros. A lower head means a lower name.
fn head(rest: &[u8]) -> u32 {
    let padded = || [0, 1, 2, 3].map(|at| rest.get(at).copied().unwrap_or(0));
    u32::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
}
