//! The cache never changes the result of a verification.

use proptest::prelude::*;

use super::*;
use crate::testing::*;

fn cached() -> CachedVerifier {
    CachedVerifier::new(Verifier::pinned(trust()), &[7; 16])
}

impl CachedVerifier {
    fn remembered(&self) -> (usize, usize) {
        let cache = self.cache();
        let bytes = cache.young.bytes + cache.old.bytes;
        (cache.young.entries.len() + cache.old.entries.len(), bytes)
    }
}

#[test]
fn a_certificate_is_verified_once_and_shared() {
    let cached = cached();
    let text = token(&[1], 42);
    let first = cached.verify(&text, NOW_MS).unwrap();
    let again = cached.verify(&text, NOW_MS + 1).unwrap();
    assert!(Arc::ptr_eq(&first, &again));
    assert_eq!(cached.remembered(), (1, text.len()));
    assert_eq!(*first, cached.verifier().verify(&text, NOW_MS).unwrap());
}

#[test]
fn a_refused_certificate_is_not_remembered() {
    let cached = cached();
    let refused = cached.verify(&token(&[9], 42), NOW_MS);
    assert!(matches!(refused, Err(VerifyError::UnknownKey { .. })));
    let long = "a".repeat(TextKind::Certificate.bytes_max() + 1);
    assert!(cached.verify(&long, NOW_MS).is_err());
    assert_eq!(cached.remembered(), (0, 0));
}

#[test]
fn a_hash_collision_is_not_a_hit() {
    let text = token(&[1], 42);
    let other = token(&[1], 43);
    for in_old_half in [false, true] {
        let cached = cached();
        let certificate_42 = Arc::new(cached.verifier().verify(&text, NOW_MS).unwrap());
        // Simulates a hash collision.
        let hash = cached.hasher.hash(other.as_bytes());
        let mut cache = cached.cache();
        cache.insert(hash, text.as_str().into(), certificate_42);
        if in_old_half {
            cache.old = std::mem::take(&mut cache.young);
        }
        drop(cache);
        let found = cached.verify(&other, NOW_MS).unwrap();
        assert_eq!(found.epoch().get(), 43, "in the old half: {in_old_half}");
    }
}

#[test]
fn a_hit_is_refused_once_its_bundle_its_validity_or_its_statement_has_expired() {
    let plain = CachedVerifier::new(verifier(), &[7; 16]);
    let pinned = cached();
    let stated = cached();
    stated
        .adopt_statement(&max_future(3 * 86_400), NOW_MS)
        .unwrap();
    let expiring = |cached: &CachedVerifier, epoch, after_s: u64| {
        let at = |now_ms| cached.verify(&token(&[1], epoch), now_ms);
        assert!(at(NOW_MS).is_ok() && at(NOW_MS + after_s * 1_000 - 1).is_ok());
        at(NOW_MS + after_s * 1_000)
    };
    let refused = expiring(&pinned, 42, 3600 + 30);
    assert_err!(refused, VerifyError::BundleExpired { .. });
    let refused = expiring(&plain, 42, 12 * 3600 + 30);
    assert_err!(refused, VerifyError::Expired { .. });
    let refused = expiring(&stated, (NOW_MS + 3 * 86_400_000) << 10, 3600);
    assert_err!(refused, VerifyError::EpochTooFar { .. });
}

#[test]
fn adopting_empties_the_cache() {
    let cached = cached();
    let text = token(&[2], 42);
    cached.verify(&text, NOW_MS).unwrap();
    let next = bundle(1).next(NOW_S, bundle_keys(&[(1, 1)])).unwrap();
    let chain = [signed_bundle(&[1, 3], &next)];
    assert_eq!(cached.adopt(&chain), Ok(true));
    assert_eq!(cached.remembered(), (0, 0));
    let refused = cached.verify(&text, NOW_MS);
    assert!(matches!(refused, Err(VerifyError::UnknownKey { .. })));
    assert_eq!(cached.trust().unwrap().bundle(), Some(&next));
    cached.verify(&token(&[1], 42), NOW_MS).unwrap();
    // Adopting the same chain again keeps the cache.
    assert_eq!(cached.adopt(&chain), Ok(false));
    assert_eq!(cached.remembered().0, 1);
    assert_eq!(cached.adopt_statement(&max_future(5), NOW_MS), Ok(true));
    assert_eq!(cached.remembered(), (0, 0));
    assert!(cached.adopt(&[signed_bundle(&[1], &bundle(1))]).is_err());
    assert_err!(cached.replace_keys(KeySet::default()), TrustError::Pinned);
}

#[test]
fn a_certificate_verified_under_replaced_keys_is_not_cached() {
    let cached = cached();
    let verifier = cached.verifier();
    let text = token(&[2], 42);
    let certificate = Arc::new(verifier.verify(&text, NOW_MS).unwrap());
    let next = bundle(1).next(NOW_S, bundle_keys(&[(1, 1)])).unwrap();
    cached.adopt(&[signed_bundle(&[1, 3], &next)]).unwrap();
    cached.remember(&verifier, 5, &text, &certificate);
    assert_eq!(cached.remembered(), (0, 0));
    cached.remember(&cached.verifier(), 5, &text, &certificate);
    assert_eq!(cached.remembered().0, 1);
}

#[test]
fn the_cache_is_bounded_and_keeps_recently_used_entries() {
    let cached = cached();
    let text = token(&[1], 42);
    let kept = cached.verify(&text, NOW_MS).unwrap();
    let long = "t".repeat(6 * 1024);
    let fill = |from: u64, entries: u64, token: &str| {
        for n in from..from + entries {
            let mut cache = cached.cache();
            // Numbers this small do not collide with a real 64-bit hash.
            cache.insert(n, token.into(), Arc::clone(&kept));
        }
    };
    for round in 0..20 {
        fill(round * 2_000, 1_000, &long);
        let (entries, bytes) = cached.remembered();
        assert!(entries <= CACHED_CERTIFICATES_MAX, "{entries}");
        assert!(bytes <= CACHED_BYTES_MAX, "{bytes}");
        let again = cached.verify(&text, NOW_MS).unwrap();
        assert!(Arc::ptr_eq(&kept, &again), "round {round}");
    }
    fill(1_000_000, 100_000, "t");
    let (entries, _) = cached.remembered();
    assert!(entries <= CACHED_CERTIFICATES_MAX, "{entries}");
    let again = cached.verify(&text, NOW_MS).unwrap();
    assert!(
        !Arc::ptr_eq(&kept, &again),
        "it was not used, so it is evicted"
    );
    let cache = cached.cache();
    for generation in [&cache.young, &cache.old] {
        let lens = generation.entries.values().map(|entry| entry.token.len());
        assert_eq!(generation.bytes, lens.sum::<usize>());
    }
}

#[test]
fn the_hash_key_is_not_shown() {
    let cached = cached();
    assert_eq!(format!("{cached:?}"), "CachedVerifier { cached: 0, .. }");
}

proptest! {
    /// The cache agrees with the verifier at any time, with or without a statement.
    #[test]
    fn a_cached_verdict_is_the_fresh_one(
        ahead_s in 0_u64..5 * 86_400, times in prop::collection::vec(-100_i64..50_000, 1..8),
        stated in any::<bool>(),
    ) {
        let cached = cached();
        if stated {
            cached.adopt_statement(&max_future(3 * 86_400), NOW_MS).unwrap();
        }
        let text = token(&[1, 2], (NOW_MS + ahead_s * 1_000) << 10);
        let _remembered = cached.verify(&text, NOW_MS);
        for seconds in times {
            let now_ms = NOW_MS.saturating_add_signed(seconds * 1_000);
            let fresh = cached.verifier().verify(&text, now_ms);
            prop_assert_eq!(cached.verify(&text, now_ms).map(|found| (*found).clone()), fresh);
        }
    }
}
