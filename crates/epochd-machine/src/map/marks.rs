//! Marks record which entries of a leaf were written in the map's current period. The state cache
//! saves the marked entries.
//!
//! Beginning a new period touches no leaf: the marks of an earlier period just stop counting.

use super::width::ENTRIES_MAX;

const _: () = assert!(ENTRIES_MAX < 64, "each entry has a bit of a u64");

/// One bit for each entry, by position.
#[derive(Clone, Copy, Default)]
pub(super) struct Marks {
    period: u64,
    written: u64,
    /// The written entries whose key was also newly added in this period.
    added: u64,
}

impl Marks {
    pub(super) fn mark(&mut self, period: u64, at: usize, is_added: bool) {
        *self = self.of(period);
        self.written |= 1 << at;
        self.added |= u64::from(is_added) << at;
    }

    pub(super) fn is_added(self, period: u64, at: usize) -> bool {
        self.of(period).added & (1 << at) != 0
    }

    /// The positions of the written entries, rising.
    pub(super) fn written(self, period: u64) -> impl Iterator<Item = usize> {
        let bits = self.of(period).written;
        let positions = (0..).take_while(move |at| bits >> at != 0);
        positions.filter(move |at| bits & (1 << at) != 0)
    }

    /// Makes room for an unmarked entry.
    pub(super) fn insert(&mut self, at: usize) {
        *self = self.map(|bits| below(bits, at) | ((bits >> at) << (at + 1)));
    }

    pub(super) fn remove(&mut self, at: usize) {
        *self = self.map(|bits| below(bits, at) | ((bits >> (at + 1)) << at));
    }

    /// Splits the marks into those below position `at`, and the rest.
    pub(super) fn split(self, at: usize) -> (Self, Self) {
        let lower = self.map(|bits| below(bits, at));
        (lower, self.map(|bits| bits >> at))
    }

    /// Concatenates these marks, which cover `len` entries, with `upper`.
    pub(super) fn joined(self, len: usize, upper: Self) -> Self {
        let period = self.period.max(upper.period);
        let (lower, upper) = (self.of(period), upper.of(period));
        Self {
            period,
            written: lower.written | (upper.written << len),
            added: lower.added | (upper.added << len),
        }
    }

    fn of(self, period: u64) -> Self {
        let kept = self.map(|bits| if self.period == period { bits } else { 0 });
        Self { period, ..kept }
    }

    fn map(self, change: impl Fn(u64) -> u64) -> Self {
        Self {
            period: self.period,
            written: change(self.written),
            added: change(self.added),
        }
    }
}

fn below(bits: u64, at: usize) -> u64 {
    bits & ((1 << at) - 1)
}
