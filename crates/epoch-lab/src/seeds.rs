//! The seeds of randomized tests.

use std::hash::{BuildHasher as _, RandomState};

/// Returns the seeds for a randomized test, and their number. The first seed is `EPOCH_SEED`, or
/// random. The environment variable `count_name` sets the number.
///
/// # Panics
/// One of the variables is not a number.
pub fn seeds(count_name: &str, default: u64) -> (impl Iterator<Item = u64> + use<>, u64) {
    let setting = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect("a number"));
    let first = setting("EPOCH_SEED").unwrap_or_else(|| RandomState::new().hash_one(0));
    let count = setting(count_name).unwrap_or(default);
    ((0..count).map(move |n| first.wrapping_add(n)), count)
}
