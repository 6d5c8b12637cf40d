//! The ordered map and set that hold the state. Both are B+ trees whose nodes are copied on write,
//! so a clone takes constant time.
//!
//! This crate implements them itself for two measured reasons. A tree node's memory is proportional
//! to its number of entries, whereas nodes of a fixed size stay half empty when keys are inserted
//! in rising order. And a [`search`] among scopes does not follow a pointer for each comparison. Beside imbl's map, an entry takes
//! about a third less memory, and a lookup about a third less time. The manual's performance page has
//! the figures.
//!
//! A map also records which entries were written in its current period, at a cost of two bits for
//! each entry ([`marks`]).

mod marks;
mod node;
mod search;
#[cfg(test)]
mod tests;
mod width;

use std::fmt::{self, Debug};

use self::node::Node;
pub(crate) use self::search::Direct;
use self::search::{ByHeads, Search};

/// How many keys to [prefetch](OrdMap::prefetch) at a time. Their leaves fit into the cache.
pub(crate) const PREFETCH_KEYS: usize = 64;
/// Maps with fewer entries are not prefetched, because they are mostly in the processor's cache
/// anyway.
const PREFETCH_FROM_LEN: usize = if cfg!(test) { 1 } else { 8_192 };

/// A key of an [`OrdMap`] or [`OrdSet`].
pub(crate) trait MapKey: Clone + Ord {
    type Search: Search<Self>;
}

impl MapKey for epoch_core::Scope {
    type Search = ByHeads;
}
impl MapKey for epoch_core::KeyId {
    type Search = Direct;
}

impl MapKey for epoch_core::Principal {
    type Search = Direct;
}

impl<K: Clone + Ord> MapKey for Option<K> {
    type Search = Direct;
}

impl MapKey for u64 {
    type Search = Direct;
}

impl MapKey for () {
    type Search = Direct;
}

impl<A: Clone + Ord, B: Clone + Ord> MapKey for (A, B) {
    type Search = Direct;
}

impl<A: Clone + Ord, B: Clone + Ord, C: Clone + Ord> MapKey for (A, B, C) {
    type Search = Direct;
}

#[derive(Clone)]
pub(crate) struct OrdMap<K: MapKey, V> {
    root: Node<K, V>,
    len: usize,
    period: u64,
}

impl<K: MapKey, V> Default for OrdMap<K, V> {
    fn default() -> Self {
        let root = Node::default();
        Self {
            root,
            len: 0,
            period: 0,
        }
    }
}

impl<K: MapKey, V: Clone> OrdMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get_key_value(&self, key: &K) -> Option<(&K, &V)> {
        self.root.get(key).map(|(key, value)| (key, value))
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.root.get(key).map(|(_, value)| value)
    }

    /// Loads into the processor's cache the memory that a lookup or change of these keys will read.
    /// In a large map, a single lookup waits for each cache miss in turn, whereas here the misses
    /// of many keys overlap. With 100,000 scopes or more, that cuts the time to apply a full batch
    /// by about an eighth.
    pub(crate) fn prefetch(&self, keys: &[&K]) {
        if keys.len() > 1 && self.len >= PREFETCH_FROM_LEN {
            self.root.prefetch(keys);
        }
    }

    /// Begins a new period, in which no entry counts as written or added yet.
    pub(crate) fn begin_period(&mut self) {
        self.period += 1;
    }

    /// Returns the entries that [`insert`](Self::insert) has written in this period, in order.
    pub(crate) fn written(&self) -> impl Iterator<Item = &(K, V)> {
        self.root.written(self.period)
    }

    /// Mutable access to a value. A change through this reference does not count as
    /// [written](Self::written).
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.root.get_mut(key)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.root.get(key).is_some()
    }

    /// Inserts an entry, and returns the value that it replaces. If the key existed, the map keeps
    /// its existing copy of the key.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.root.insert(key, value, self.period);
        self.len += usize::from(old.is_none());
        self.root.adjust_height();
        old
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.take(key).map(|(value, _)| value)
    }

    /// Like [`remove`](Self::remove), and also returns whether the key was added in this period.
    pub(crate) fn take(&mut self, key: &K) -> Option<(V, bool)> {
        let old = self.root.remove(key, self.period)?;
        self.len -= 1;
        self.root.adjust_height();
        Some(old)
    }

    pub(crate) fn first(&self) -> Option<&(K, V)> {
        self.root.leaf_from(&|_| true).first()
    }

    pub(crate) fn last(&self) -> Option<&(K, V)> {
        self.root.last_where(&|_| true)
    }

    /// Iterates in order, from the first key that is `wanted`. All keys above a wanted key must be
    /// wanted too.
    pub(crate) fn iter_from<F: Fn(&K) -> bool>(
        &self,
        wanted: F,
    ) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V, F> {
        let mut leaf = self.root.leaf_from(&wanted);
        let mut last = None;
        // The iterator finds each further leaf by a new search from the root, so it needs no stack.
        std::iter::from_fn(move || {
            if leaf.is_empty() {
                let last = last?;
                leaf = self.root.leaf_from(&|key| key > last);
            }
            let (key, value) = leaf.split_off_first()?;
            last = Some(key);
            Some((key, value))
        })
    }

    /// The entries below `end`, highest first.
    pub(crate) fn iter_below(&self, end: K) -> impl Iterator<Item = &(K, V)> {
        let below = |end: &K| self.root.last_where(&|key| key < end);
        std::iter::successors(below(&end), move |(key, _)| below(key))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_from(|_| true)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: MapKey, V: Clone + PartialEq> PartialEq for OrdMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.root.is_shared_with(&other.root)
            || (self.len == other.len && self.iter().eq(other.iter()))
    }
}

impl<K: MapKey, V: Clone + Eq> Eq for OrdMap<K, V> {}

impl<K: MapKey + Debug, V: Debug> Debug for OrdMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        self.root.describe(&mut map);
        map.finish()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OrdSet<K: MapKey>(OrdMap<K, ()>);

impl<K: MapKey> Default for OrdSet<K> {
    fn default() -> Self {
        Self(OrdMap::default())
    }
}

impl<K: MapKey> OrdSet<K> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn insert(&mut self, key: K) {
        self.0.insert(key, ());
    }

    pub(crate) fn remove(&mut self, key: &K) {
        self.0.remove(key);
    }

    pub(crate) fn last(&self) -> Option<&K> {
        self.0.last().map(|(key, ())| key)
    }

    pub(crate) fn first(&self) -> Option<&K> {
        self.0.first().map(|(key, ())| key)
    }

    /// See [`OrdMap::iter_from`].
    pub(crate) fn iter_from(&self, wanted: impl Fn(&K) -> bool) -> impl Iterator<Item = &K> {
        self.0.iter_from(wanted).map(|(key, ())| key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }
}
