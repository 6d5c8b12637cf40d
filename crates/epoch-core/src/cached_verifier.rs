//! A verifier with a cache, because one certificate usually accompanies many writes.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard};

use siphasher::sip::SipHasher13;

use crate::certificate::Certificate;
use crate::jws::TextKind;
use crate::keys::KeySet;
use crate::pins::Pins;
use crate::signed_bundle::SignedBundle;
use crate::statement::StatementError;
use crate::sync::lock;
use crate::trust::Trust;
use crate::trust_error::TrustError;
use crate::verify::{Verifier, VerifyError};

/// The maximum number of certificates in the cache.
const CACHED_CERTIFICATES_MAX: usize = 16_384;
/// The most bytes of tokens that the cache holds. Their parsed claims take about twice that much
/// memory in addition.
const CACHED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A thread-safe [`Verifier`] that caches verified certificates. A lookup uses a keyed hash, and
/// then compares the whole token.
pub struct CachedVerifier {
    hasher: SipHasher13,
    cache: Mutex<VerifierCache>,
    /// See [`CachedVerifier::only_while`].
    is_current: Option<Box<dyn Fn() -> bool + Send + Sync + UnwindSafe + RefUnwindSafe>>,
}

struct VerifierCache {
    verifier: Arc<Verifier>,
    /// The newer of the cache's two generations. It may use half of the cache's limits. When it is
    /// full, it replaces `old`, which evicts every entry that has not been used since the previous
    /// replacement.
    young: CacheGeneration,
    old: CacheGeneration,
}

#[derive(Default)]
struct CacheGeneration {
    entries: BTreeMap<u64, CachedCertificate>,
    bytes: usize,
}

struct CachedCertificate {
    token: Box<str>,
    certificate: Arc<Certificate>,
}

impl CachedVerifier {
    /// Wraps `verifier`. `hash_key` must be 16 secret random bytes: anyone who knows them can craft
    /// certificates that evict each other.
    #[must_use]
    pub fn new(verifier: Verifier, hash_key: &[u8; 16]) -> Self {
        Self {
            hasher: SipHasher13::new_with_key(hash_key),
            cache: Mutex::new(VerifierCache::new(verifier)),
            is_current: None,
        }
    }

    /// Makes each verification first ask `is_current` whether the trust is recent enough, and fail
    /// with [`VerifyError::NoBundle`] if it is not.
    #[must_use]
    pub fn only_while(
        self,
        is_current: impl Fn() -> bool + Send + Sync + UnwindSafe + RefUnwindSafe + 'static,
    ) -> Self {
        Self {
            is_current: Some(Box::new(is_current)),
            ..self
        }
    }

    /// Like [`Verifier::verify`]. For a cached certificate, only the checks that depend on the time
    /// run again.
    ///
    /// # Errors
    /// The same errors as [`Verifier::verify`].
    pub fn verify(&self, token: &str, now_ms: u64) -> Result<Arc<Certificate>, VerifyError> {
        if self.is_current.as_ref().is_some_and(|ask| !ask()) {
            return Err(VerifyError::NoBundle);
        }
        if token.len() > TextKind::Certificate.bytes_max() {
            return self.verifier().verify(token, now_ms).map(Arc::new);
        }
        let hash = self.hasher.hash(token.as_bytes());
        let verifier = {
            let mut cache = self.cache();
            if let Some(certificate) = cache.find(hash, token) {
                cache.verifier.check_again(certificate.claims(), now_ms)?;
                return Ok(certificate);
            }
            Arc::clone(&cache.verifier)
        };
        let certificate = Arc::new(verifier.verify(token, now_ms)?);
        self.remember(&verifier, hash, token, &certificate);
        Ok(certificate)
    }

    fn remember(
        &self,
        verifier: &Arc<Verifier>,
        hash: u64,
        token: &str,
        certificate: &Arc<Certificate>,
    ) {
        let mut cache = self.cache();
        // If the keys have changed since the verification, its result no longer applies.
        if Arc::ptr_eq(verifier, &cache.verifier) {
            cache.insert(hash, token.into(), Arc::clone(certificate));
        }
    }

    /// The current verifier.
    #[must_use]
    pub fn verifier(&self) -> Arc<Verifier> {
        Arc::clone(&self.cache().verifier)
    }

    /// Like [`Verifier::adopt`]. Clears the cache if a bundle was adopted.
    ///
    /// # Errors
    /// The same errors as [`Verifier::adopt`].
    pub fn adopt(&self, chain: &[SignedBundle]) -> Result<bool, TrustError> {
        self.change(|verifier| verifier.adopt(chain))
    }

    /// Like [`Verifier::repin`]. Clears the cache.
    ///
    /// # Errors
    /// The same errors as [`Verifier::repin`].
    pub fn repin(&self, pins: Pins) -> Result<(), TrustError> {
        self.change(|verifier| verifier.repin(pins).map(|()| true))
            .map(|_always| ())
    }

    /// Like [`Verifier::adopt_statement`]. Clears the cache if the statement was adopted.
    ///
    /// # Errors
    /// The same errors as [`Verifier::adopt_statement`].
    pub fn adopt_statement(&self, text: &str, now_ms: u64) -> Result<bool, StatementError> {
        self.change(|verifier| verifier.adopt_statement(text, now_ms))
    }

    /// Like [`Verifier::replace_keys`]. Clears the cache.
    ///
    /// # Errors
    /// The same errors as [`Verifier::replace_keys`].
    pub fn replace_keys(&self, keys: KeySet) -> Result<(), TrustError> {
        self.change(|verifier| verifier.replace_keys(keys).map(|()| true))
            .map(|_always| ())
    }

    /// Returns the current trust, or `None` with a plain key set. Store it after each adoption.
    #[must_use]
    pub fn trust(&self) -> Option<Trust> {
        self.verifier().trust().cloned()
    }

    fn change<E>(&self, change: impl FnOnce(&mut Verifier) -> Result<bool, E>) -> Result<bool, E> {
        let mut cache = self.cache();
        let mut verifier = (*cache.verifier).clone();
        let changed = change(&mut verifier)?;
        if changed {
            *cache = VerifierCache::new(verifier);
        }
        Ok(changed)
    }

    fn cache(&self) -> MutexGuard<'_, VerifierCache> {
        lock(&self.cache)
    }
}

impl VerifierCache {
    fn new(verifier: Verifier) -> Self {
        Self {
            verifier: Arc::new(verifier),
            young: CacheGeneration::default(),
            old: CacheGeneration::default(),
        }
    }

    fn find(&mut self, hash: u64, token: &str) -> Option<Arc<Certificate>> {
        if let Some(certificate) = self.young.find(hash, token) {
            return Some(Arc::clone(certificate));
        }
        let certificate = Arc::clone(self.old.find(hash, token)?);
        let entry = self.old.take(hash)?;
        self.insert(hash, entry.token, entry.certificate);
        Some(certificate)
    }

    fn insert(&mut self, hash: u64, token: Box<str>, certificate: Arc<Certificate>) {
        let full = self.young.entries.len() >= CACHED_CERTIFICATES_MAX / 2
            || self.young.bytes.saturating_add(token.len()) > CACHED_BYTES_MAX / 2;
        if full {
            self.old = std::mem::take(&mut self.young);
        }
        let _replaced = self.young.take(hash);
        self.young.bytes = self.young.bytes.saturating_add(token.len());
        self.young
            .entries
            .insert(hash, CachedCertificate { token, certificate });
    }
}

impl CacheGeneration {
    fn find(&self, hash: u64, token: &str) -> Option<&Arc<Certificate>> {
        let entry = self.entries.get(&hash)?;
        (*entry.token == *token).then_some(&entry.certificate)
    }

    fn take(&mut self, hash: u64) -> Option<CachedCertificate> {
        let entry = self.entries.remove(&hash)?;
        self.bytes = self.bytes.saturating_sub(entry.token.len());
        Some(entry)
    }
}

impl fmt::Debug for CachedVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cache = self.cache();
        let cached = cache.young.entries.len() + cache.old.entries.len();
        f.debug_struct("CachedVerifier")
            .field("cached", &cached)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
