//! The sets of scopes that clients ask for.
//!
//! An acquire of a set repeats the set in its metadata, which the nodes pass on unread. The checks
//! take the set from there. So they know what the caller wanted, even if the log names a stored set
//! or a node has changed the set.

use epoch_core::{Scope, ScopeSet};

/// Draws two or more of the scopes that consist of `prefix` and a number below `scopes`. Rarely,
/// the set has only one.
pub(crate) fn draw(prefix: &str, scopes: u64) -> ScopeSet {
    let size = match fastrand::u8(0..12) {
        0 => 1,
        1..4 => scopes,
        _ => fastrand::u64(2..scopes.max(3)),
    };
    let mut numbers: Vec<_> = (0..scopes).collect();
    fastrand::shuffle(&mut numbers);
    let chosen = numbers.iter().zip(0..size);
    ScopeSet::parse(chosen.map(|(number, _)| format!("{prefix}{number}"))).unwrap()
}

/// Returns the metadata for an acquire of `set`. A caller may add further lines.
pub(crate) fn metadata(set: &ScopeSet) -> String {
    let names: Vec<_> = set.scopes().iter().map(Scope::as_str).collect();
    names.join(" ")
}

/// Returns the set that an acquire's metadata names, or `None` if the acquire is for one scope.
pub(crate) fn of_metadata(metadata: &str) -> Option<ScopeSet> {
    Some(ScopeSet::parse(metadata.lines().next()?.split(' ')).unwrap())
}
