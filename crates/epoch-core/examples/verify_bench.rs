//! Measures what signing and verifying a certificate cost beyond the bare Ed25519 operation. Prints
//! the medians of interleaved rounds, and their ratios.
//!
//! `cargo run --release -p epoch-core --features sign --example verify_bench`
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a measurement reads the clock, prints, and stops at the first failure"
)]

use std::hint::black_box;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{
    CachedVerifier, Claims, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, KeySet, Position,
    Scope, SigningKey, Validity, Verifier,
};

const ROUNDS: usize = 400;
const CALLS_PER_ROUND: u32 = 50;
const SECRET: [u8; 32] = [1; 32];

fn claims(now_s: u64) -> Claims {
    let fence = Fence {
        incarnation: "018f4d1c-0000-7000-8000-000000000001".parse().unwrap(),
        epoch: Epoch::new(epoch_core::epoch_time::floor_at(now_s * 1_000)).unwrap(),
        position: Position {
            group: 0,
            term: 3,
            leader: 2,
            index: 1_000_000,
            offset: 17,
        },
        grant: Some(Grant {
            holder: Holder::parse("agents/host-17/worker-3").unwrap(),
            hash: GrantHash([5; 32]),
        }),
    };
    let validity = Validity {
        issued_at_s: now_s,
        expires_at_s: now_s + 12 * 3_600,
        jti: "0197b2a4-5a51-7c3e-8a3d-0123456789ab".to_owned(),
    };
    let cluster: ClusterId = "018f4d1c-0000-7000-8000-00000000000a".parse().unwrap();
    let scope = Scope::parse(&"reports/".repeat(8)).unwrap();
    Claims::new(cluster, scope, fence, validity).unwrap()
}

/// The nanoseconds per call in one round.
fn round(call: &dyn Fn()) -> u128 {
    let start = Instant::now();
    for _ in 0..CALLS_PER_ROUND {
        call();
    }
    start.elapsed().as_nanos() / u128::from(CALLS_PER_ROUND)
}

fn median(mut times: Vec<u128>) -> f64 {
    times.sort_unstable();
    let middle = times.get(times.len() / 2).copied().unwrap_or_default();
    f64::from(u32::try_from(middle).unwrap())
}

fn main() {
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let now_ms = now_s * 1_000;
    let key = SigningKey::from_seed(&SECRET).unwrap();
    let claims = claims(now_s);
    let token = key.sign(&claims).unwrap();
    let keys: KeySet = [key.verifying_key().clone()].into_iter().collect();
    let verifier = Verifier::new(claims.cluster(), keys);
    let cached = CachedVerifier::new(verifier.clone(), &[9; 16]);
    let (signed, signature) = token.rsplit_once('.').unwrap();
    let signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
    let bare_key = UnparsedPublicKey::new(&ED25519, key.verifying_key().as_bytes());
    let bare_pair = Ed25519KeyPair::from_seed_unchecked(&SECRET).unwrap();

    let signed = signed.as_bytes();
    let calls: [&dyn Fn(); 5] = [
        &|| bare_key.verify(black_box(signed), &signature).unwrap(),
        &|| {
            drop(black_box(
                verifier.verify(black_box(&token), now_ms).unwrap(),
            ))
        },
        &|| drop(black_box(cached.verify(black_box(&token), now_ms).unwrap())),
        &|| _ = black_box(bare_pair.sign(black_box(signed))),
        &|| drop(black_box(key.sign(black_box(&claims)).unwrap())),
    ];
    let rounds: Vec<_> = (0..ROUNDS).map(|_| calls.map(round)).collect();
    let times = |call: usize| rounds.iter().map(|round| round[call]).collect();
    let [bare_verify, full_verify, cached_verify] = [0, 1, 2].map(times).map(median);
    let [bare_sign, full_sign] = [3, 4].map(times).map(median);
    println!("certificate of {} bytes; ns a call, median", token.len());
    println!(
        "verify: bare {bare_verify:.0}, full {full_verify:.0}, ratio {:.2} (at most 1.30)",
        full_verify / bare_verify
    );
    println!("cached verify: {cached_verify:.0} (below 1000)");
    println!(
        "sign: bare {bare_sign:.0}, full {full_sign:.0}, ratio {:.2} (at most 1.30)",
        full_sign / bare_sign
    );
}
