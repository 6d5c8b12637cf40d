//! The proofs that have been used.

use std::collections::BTreeSet;

use super::ProofError;

/// The hashes of used proofs. Each is kept until its proof is too old to be accepted anyway.
#[derive(Debug, Default)]
pub(super) struct ReplayCache {
    used: BTreeSet<[u8; 32]>,
    by_expiry_ms: BTreeSet<(u64, [u8; 32])>,
    /// The expiry of the last evicted proof. A proof that expires by then is refused, so that a
    /// clock that steps back allows no replay.
    evicted_ms: u64,
}

impl ReplayCache {
    /// Records a proof, unless it was used before or the cache is full.
    pub(super) fn add(
        &mut self,
        hash: [u8; 32],
        expiry_ms: u64,
        now_ms: u64,
        proofs_max: usize,
    ) -> Result<(), ProofError> {
        while let Some(&(oldest_ms, oldest)) = self.by_expiry_ms.first()
            && oldest_ms < now_ms
        {
            self.by_expiry_ms.pop_first();
            self.used.remove(&oldest);
            self.evicted_ms = oldest_ms;
        }
        if self.used.contains(&hash) || expiry_ms <= self.evicted_ms {
            return Err(ProofError::Replayed);
        }
        // Refuse the proof if the cache is full, because evicting a live proof would allow its
        // replay.
        let entries = self.used.len();
        if entries >= proofs_max {
            return Err(ProofError::ReplayCacheFull { entries });
        }
        self.used.insert(hash);
        self.by_expiry_ms.insert((expiry_ms, hash));
        Ok(())
    }
}
