//! Names of scopes that no earlier call has used.

use std::sync::atomic::{AtomicU64, Ordering};

const SCOPE_BYTES: usize = 64;

static NEXT: AtomicU64 = AtomicU64::new(0);

/// Returns a new scope name of 64 bytes. Like names made of ids and hashes, the scopes are spread
/// over the whole key space and compress badly.
pub(crate) fn fresh() -> String {
    fresh_under("bench/")
}

/// Like [`fresh`], but under a prefix of at most 48 bytes.
pub(crate) fn fresh_under(prefix: &str) -> String {
    let mut scope = String::with_capacity(SCOPE_BYTES + 16);
    scope.push_str(prefix);
    let mut bits = NEXT.fetch_add(1, Ordering::Relaxed);
    while scope.len() < SCOPE_BYTES {
        bits = scramble(bits);
        let digits = (0..16).map(|place| (bits >> (4 * place) & 15) as u32);
        scope.extend(digits.filter_map(|digit| char::from_digit(digit, 16)));
    }
    scope.truncate(SCOPE_BYTES);
    scope
}

/// One step of SplitMix64. It is a bijection, so different numbers give different names.
fn scramble(number: u64) -> u64 {
    let bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn scopes_have_64_bytes_never_repeat_and_come_in_no_order() {
        let scopes: Vec<_> = (0..1_000).map(|_| fresh()).collect();
        assert!(scopes.iter().all(|scope| scope.len() == 64));
        assert_eq!(scopes.iter().collect::<BTreeSet<_>>().len(), 1_000);
        let rises = scopes.windows(2).filter(|pair| pair[0] < pair[1]).count();
        assert!((400..600).contains(&rises), "{rises}");
    }
}
