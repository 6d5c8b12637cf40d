//! The nodes of a map's tree.

use std::fmt::{Debug, DebugMap};
use std::sync::Arc;

use super::MapKey;
use super::marks::Marks;
use super::search::{Search as _, count_while};
use super::width::{GROWTH, MERGE_BELOW, SPLIT_AT};

/// All leaves have the same depth, and only the root may be empty.
#[derive(Clone)]
pub(super) enum Node<K: MapKey, V> {
    Leaf(Arc<Sorted<K, V>>),
    /// Each child is stored under a key that is at most the lowest key in that child, and above all
    /// keys in the children before it.
    Branch(Arc<Sorted<K, Self>>),
}

impl<K: MapKey, V> Default for Node<K, V> {
    fn default() -> Self {
        Self::Leaf(Arc::new(Sorted::new(Vec::new(), Marks::default())))
    }
}

impl<K: MapKey, V: Clone> Node<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<&(K, V)> {
        match self {
            Self::Leaf(leaf) => leaf.entries.get(leaf.search(key).ok()?),
            Self::Branch(branch) => branch.entries.get(branch.floor(key)?)?.1.get(key),
        }
    }

    /// Descends for all keys together, level by level. The loops that miss the cache are short and
    /// do not branch on what they read, so the processor can start loading for the next key while
    /// it still waits for the previous one.
    pub(super) fn prefetch(&self, keys: &[&K]) {
        keys.iter().for_each(|key| K::Search::touch_key(key));
        let mut paths: Vec<_> = keys.iter().map(|key| (*key, self)).collect();
        while !paths.is_empty() {
            for (_, node) in &paths {
                match node {
                    Self::Leaf(leaf) => leaf.touch(),
                    Self::Branch(branch) => branch.touch(),
                }
            }
            paths.retain_mut(|(key, node)| match node {
                Self::Leaf(leaf) => {
                    K::Search::touch_entries(&leaf.entries);
                    false
                }
                Self::Branch(branch) => {
                    let child = branch.floor(key).and_then(|at| branch.entries.get(at));
                    child.map(|(_, child)| *node = child).is_some()
                }
            });
        }
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.search(key).ok()?;
                Arc::make_mut(leaf).value_mut(at)
            }
            Self::Branch(branch) => {
                let at = branch.floor(key)?;
                Arc::make_mut(branch).value_mut(at)?.get_mut(key)
            }
        }
    }

    /// Returns the rest of a leaf from the first key that is `wanted`; empty if there is no such
    /// key.
    pub(super) fn leaf_from(&self, wanted: &impl Fn(&K) -> bool) -> &[(K, V)] {
        match self {
            Self::Leaf(leaf) => {
                let before = count_while(&leaf.entries, |key| !wanted(key));
                leaf.entries.split_at(before).1
            }
            Self::Branch(branch) => {
                let before = count_while(&branch.entries, |key| !wanted(key));
                let children = branch.entries.iter().skip(before.saturating_sub(1));
                let mut leaves = children.map(|(_, child)| child.leaf_from(wanted));
                leaves.find(|leaf| !leaf.is_empty()).unwrap_or_default()
            }
        }
    }

    /// The highest entry that is `wanted`. All keys below a wanted one must be wanted.
    pub(super) fn last_where(&self, wanted: &impl Fn(&K) -> bool) -> Option<&(K, V)> {
        match self {
            Self::Leaf(leaf) => leaf.entries.iter().rfind(|(key, _)| wanted(key)),
            Self::Branch(branch) => {
                let children = branch.entries.iter().rev().filter(|(key, _)| wanted(key));
                children
                    .map(|(_, child)| child)
                    .find_map(|child| child.last_where(wanted))
            }
        }
    }

    /// Returns the entries that were written in `period`, in order.
    pub(super) fn written(&self, period: u64) -> impl Iterator<Item = &(K, V)> {
        let mut unvisited = vec![self];
        let leaves = std::iter::from_fn(move || {
            loop {
                match unvisited.pop()? {
                    Self::Leaf(leaf) => return Some(leaf),
                    Self::Branch(branch) => {
                        unvisited.extend(branch.entries.iter().rev().map(|(_, child)| child));
                    }
                }
            }
        });
        leaves.flat_map(move |leaf| {
            let written = move || {
                let positions = leaf.marks.written(period);
                positions.filter_map(move |at| leaf.entries.get(at))
            };
            written().for_each(|(key, _)| K::Search::touch_key(key));
            written()
        })
    }

    /// Inserts an entry, and returns the replaced value. The caller splits this node afterwards if
    /// it is full.
    pub(super) fn insert(&mut self, key: K, value: V, period: u64) -> Option<V> {
        match self {
            Self::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                match leaf.search(&key) {
                    Ok(at) => {
                        leaf.marks.mark(period, at, false);
                        Some(std::mem::replace(leaf.value_mut(at)?, value))
                    }
                    Err(at) => {
                        leaf.insert(at, key, value);
                        leaf.marks.mark(period, at, true);
                        None
                    }
                }
            }
            Self::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let at = branch.floor(&key).unwrap_or_else(|| {
                    let first = branch.remove(0);
                    branch.insert(0, key.clone(), first);
                    0
                });
                let child = branch.value_mut(at)?;
                let old = child.insert(key, value, period);
                if let Some((key, upper)) = child.split_if_full() {
                    branch.insert(at + 1, key, upper);
                }
                old
            }
        }
    }

    /// Removes an entry, and also returns whether the key was added in `period`. The caller merges
    /// this node afterwards, if it is too small.
    pub(super) fn remove(&mut self, key: &K, period: u64) -> Option<(V, bool)> {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.search(key).ok()?;
                let is_added = leaf.marks.is_added(period, at);
                Some((Arc::make_mut(leaf).remove(at), is_added))
            }
            Self::Branch(branch) => {
                let at = branch.floor(key)?;
                let branch = Arc::make_mut(branch);
                let child = branch.value_mut(at)?;
                let old = child.remove(key, period);
                if child.len() < MERGE_BELOW {
                    let at = at.saturating_sub(1);
                    let upper = branch.remove(at + 1);
                    let lower = branch.value_mut(at)?;
                    lower.append(upper);
                    if let Some((key, upper)) = lower.split_if_full() {
                        branch.insert(at + 1, key, upper);
                    }
                }
                old
            }
        }
    }

    /// Adds a level above the root if it is full, and removes one if it has a single child. Call it
    /// on the root only.
    pub(super) fn adjust_height(&mut self) {
        if let Self::Branch(branch) = self
            && let [(_, only)] = branch.entries.as_slice()
        {
            *self = only.clone();
        } else if let Some(upper) = self.split_if_full()
            && let Some(lowest) = self.first_key()
        {
            let children = vec![(lowest, self.clone()), upper];
            *self = Self::Branch(Arc::new(Sorted::new(children, Marks::default())));
        }
    }

    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Leaf(one), Self::Leaf(other)) => Arc::ptr_eq(one, other),
            (Self::Branch(one), Self::Branch(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.entries.len(),
            Self::Branch(branch) => branch.entries.len(),
        }
    }

    fn first_key(&self) -> Option<K> {
        match self {
            Self::Leaf(leaf) => leaf.entries.first().map(|(key, _)| key.clone()),
            Self::Branch(branch) => branch.entries.first().map(|(key, _)| key.clone()),
        }
    }

    /// Splits a full node, and returns the upper half with its key.
    fn split_if_full(&mut self) -> Option<(K, Self)> {
        let upper = match self {
            _ if self.len() < SPLIT_AT => return None,
            Self::Leaf(leaf) => Self::Leaf(Arc::new(Arc::make_mut(leaf).split())),
            Self::Branch(branch) => Self::Branch(Arc::new(Arc::make_mut(branch).split())),
        };
        Some((upper.first_key()?, upper))
    }

    fn append(&mut self, upper: Self) {
        match (self, upper) {
            (Self::Leaf(lower), Self::Leaf(upper)) => Arc::make_mut(lower).append(upper),
            (Self::Branch(lower), Self::Branch(upper)) => Arc::make_mut(lower).append(upper),
            _ => unreachable!("neighbours have the same height"),
        }
    }

    /// Checks the bounds on every node's size, and returns the height.
    #[cfg(test)]
    pub(super) fn checked_height(&self) -> usize {
        assert!(self.len() < SPLIT_AT);
        match self {
            Self::Leaf(leaf) => {
                assert!(leaf.entries.capacity() <= self.len() + 2 * GROWTH);
                1
            }
            Self::Branch(branch) => {
                let children = || branch.entries.iter().map(|(_, child)| child);
                assert!(self.len() >= 2 && children().all(|child| child.len() >= MERGE_BELOW));
                1 + children().map(Self::checked_height).max().unwrap()
            }
        }
    }
}

impl<K: MapKey + Debug, V: Debug> Node<K, V> {
    pub(super) fn describe(&self, map: &mut DebugMap<'_, '_>) {
        match self {
            Self::Leaf(leaf) => {
                map.entries(leaf.entries.iter().map(|(key, value)| (key, value)));
            }
            Self::Branch(branch) => {
                for (_, child) in &branch.entries {
                    child.describe(map);
                }
            }
        }
    }
}

/// The entries of a node, in the order of their keys.
pub(super) struct Sorted<K: MapKey, T> {
    entries: Vec<(K, T)>,
    search: K::Search,
    /// Which entries were written. A branch has no marks set.
    marks: Marks,
}

impl<K: MapKey, T> Sorted<K, T> {
    fn new(entries: Vec<(K, T)>, marks: Marks) -> Self {
        let search = K::Search::of(&entries);
        Self {
            entries,
            search,
            marks,
        }
    }

    fn touch(&self) {
        std::hint::black_box((self.entries.len(), self.marks));
        self.search.touch();
    }

    /// Prefetches the names that the keys point to. Cloning or dropping a name updates its
    /// reference count atomically, so without a prefetch the cache misses could not overlap.
    fn touch_keys(&self) {
        for (key, _) in &self.entries {
            K::Search::touch_key(key);
        }
    }
}

impl<K: MapKey, T> Drop for Sorted<K, T> {
    fn drop(&mut self) {
        self.touch_keys();
    }
}

/// A node is cloned only in order to be changed, so the clone has room for another entry.
impl<K: MapKey, T: Clone> Clone for Sorted<K, T> {
    fn clone(&self) -> Self {
        self.touch_keys();
        let mut entries = Vec::with_capacity((self.entries.len() + 1).next_multiple_of(GROWTH));
        entries.extend_from_slice(&self.entries);
        let search = self.search.clone();
        let marks = self.marks;
        Self {
            entries,
            search,
            marks,
        }
    }
}

impl<K: MapKey, T: Clone> Sorted<K, T> {
    /// The key's position, or where it belongs.
    fn search(&self, key: &K) -> Result<usize, usize> {
        self.search.find(&self.entries, key)
    }

    /// Returns the position of the highest key that is at most `key`.
    fn floor(&self, key: &K) -> Option<usize> {
        self.search(key).map_or_else(|at| at.checked_sub(1), Some)
    }

    fn value_mut(&mut self, at: usize) -> Option<&mut T> {
        self.entries.get_mut(at).map(|(_, value)| value)
    }

    fn insert(&mut self, at: usize, key: K, value: T) {
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(GROWTH);
        }

        self.entries.insert(at, (key, value));
        self.search.inserted(&self.entries, at);
        self.marks.insert(at);
    }

    fn remove(&mut self, at: usize) -> T {
        let (_, value) = self.entries.remove(at);
        self.search.removed(at);
        self.marks.remove(at);
        if self.entries.capacity() > self.entries.len() + 2 * GROWTH {
            self.entries.shrink_to(self.entries.len() + GROWTH);
        }
        value
    }

    /// Splits off the upper half. Both halves move to new vectors, because an allocator may keep
    /// the whole block of a vector that shrinks by half.
    fn split(&mut self) -> Self {
        let upper = self.entries.split_off(self.entries.len() / 2);
        let mut lower = Vec::with_capacity(self.entries.len());
        lower.append(&mut self.entries);
        let (lower_marks, upper_marks) = self.marks.split(lower.len());
        *self = Self::new(lower, lower_marks);
        Self::new(upper, upper_marks)
    }

    fn append(&mut self, upper: Arc<Self>) {
        let mut entries = std::mem::take(&mut self.entries);
        let marks = self.marks.joined(entries.len(), upper.marks);
        entries.reserve_exact(upper.entries.len());
        entries.append(&mut Arc::unwrap_or_clone(upper).entries);
        *self = Self::new(entries, marks);
    }
}
