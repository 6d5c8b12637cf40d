//! Seeded randomness, so that a failed test can be repeated.

use std::sync::OnceLock;

use anyhow::Result;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::setting::setting;

/// Returns the random generator number `stream`, derived from this process's seed. That seed is
/// `EPOCH_SEED` if set, and otherwise random. The first call prints the seed.
pub fn rng(stream: u64) -> Result<StdRng> {
    static SEED: OnceLock<u64> = OnceLock::new();
    let chosen = setting("EPOCH_SEED", rand::random())?;
    let seed = SEED.get_or_init(|| {
        eprintln!("EPOCH_SEED={chosen} repeats this run's random choices");
        chosen
    });
    // The multiplier is odd, so no two streams share a seed.
    let offset = stream.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    Ok(StdRng::seed_from_u64(seed ^ offset))
}
