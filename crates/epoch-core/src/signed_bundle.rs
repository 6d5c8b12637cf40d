//! A signed trust bundle, and the rules for who must sign it.

use crate::bundle::{Bundle, BundleError, BundleKey};
use crate::jws::{JwsError, Signature, SignedText, TextKind, check_signers, compose_unchecked};
use crate::keys::{KeyId, VerifyingKey};
use crate::trust_error::TrustError;

/// A bundle with its signatures, which have not been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedBundle {
    payload: String,
    bundle: Bundle,
    signatures: Vec<(KeyId, Signature)>,
}

impl SignedBundle {
    /// Parses a signed text, without verifying its signatures.
    ///
    /// # Errors
    /// The text is not a well-formed signed bundle.
    pub fn parse(text: &str) -> Result<Self, BundleError> {
        let text = SignedText::parse(TextKind::Bundle, text)?;
        let mut signatures = Vec::with_capacity(text.parts.len());
        for part in &text.parts {
            if !part.canonical_header {
                return Err(BundleError::HeaderUnusual);
            }
            signatures.push((part.kid, part.signature()?));
        }
        let payload = String::from_utf8(text.payload()?).map_err(|error| {
            let detail = error.to_string();
            BundleError::Malformed { detail }
        })?;
        Self::from_parts(payload, signatures)
    }

    /// Rebuilds a signed bundle from its stored form: the payload and the signatures.
    ///
    /// # Errors
    /// The payload is not a valid bundle, there are no signatures or too many, or a key signs
    /// twice.
    #[doc(hidden)]
    pub fn from_parts(
        payload: String,
        signatures: Vec<(KeyId, Signature)>,
    ) -> Result<Self, BundleError> {
        let bundle = Bundle::from_json(payload.as_bytes())?;
        check_signers(TextKind::Bundle, payload.len(), &signatures)?;
        Ok(Self {
            payload,
            bundle,
            signatures,
        })
    }

    /// The signed text, as it is sent and stored.
    #[must_use]
    pub fn to_text(&self) -> String {
        compose_unchecked(TextKind::Bundle, &self.payload, &self.signatures)
    }

    /// The parsed payload.
    #[must_use]
    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// The payload as signed.
    #[must_use]
    pub fn payload(&self) -> &str {
        &self.payload
    }

    /// The signatures.
    #[doc(hidden)]
    #[must_use]
    pub fn signatures(&self) -> &[(KeyId, Signature)] {
        &self.signatures
    }

    /// Whether a signature names this key. It does not verify the signature.
    #[must_use]
    pub fn names_signer(&self, id: KeyId) -> bool {
        self.signatures.iter().any(|(kid, _)| *kid == id)
    }

    /// Checks that this bundle may begin a chain: it names `root`, and only `root` has signed it.
    ///
    /// # Errors
    /// The bundle names another root, has other signers, or has an invalid signature.
    pub fn check_first(&self, root: &VerifyingKey) -> Result<(), TrustError> {
        self.check_root(root)?;
        if !self.names_signer(root.id()) {
            let rank = self.bundle.rank();
            return Err(TrustError::NotRootSigned { rank });
        }
        self.check_signatures(root, &[])
    }

    /// Checks that this bundle may follow `current`. Either the root has signed it and it is newer,
    /// or a majority of `current`'s nodes has signed it and it is the direct successor with the
    /// same terms. Expiry is not checked.
    ///
    /// # Errors
    /// The error's variant names the check that failed. An invalid or unknown signature is an error
    /// even if the others would suffice.
    pub fn check_successor(&self, current: &Bundle, root: &VerifyingKey) -> Result<(), TrustError> {
        self.check_root(root)?;
        let found = self.bundle.terms().cluster;
        let expected = current.terms().cluster;
        if found != expected {
            return Err(TrustError::OtherCluster { found, expected });
        }
        self.check_signatures(root, current.keys())?;
        let rank = self.bundle.rank();
        let last = current.rank();
        if self.names_signer(root.id()) {
            let not_newer = TrustError::NotNewer { rank, last };
            return (rank > last).ok_or(not_newer);
        }
        if rank.incarnation != last.incarnation {
            return Err(TrustError::NotRootSigned { rank });
        }
        if Some(rank.sequence) != last.sequence.checked_add(1) {
            return Err(TrustError::NotNext { rank, last });
        }
        let found = current.nodes_among(self.signatures.iter().map(|(kid, _)| *kid));
        let needed = current.majority();
        if found < needed {
            return Err(TrustError::TooFewNodes { found, needed });
        }
        // Only the root may change the lifetime and the maximum age.
        let same_terms = current
            .next(self.bundle.terms().issued_at_s, self.bundle.keys().to_vec())
            .is_ok_and(|next| next == self.bundle);
        same_terms.ok_or(TrustError::TermsChanged { rank })
    }

    /// Verifies the signatures that were made by the root key or by keys listed in this bundle.
    /// Other signatures are skipped, because their keys are only in the previous bundle.
    pub(crate) fn check_known(&self, root: &VerifyingKey) -> Result<(), TrustError> {
        self.check_root(root)?;
        for (kid, signature) in &self.signatures {
            if let Some(key) = find_signer(*kid, root, self.bundle.keys()) {
                self.check_signature(key, signature)?;
            }
        }
        Ok(())
    }

    fn check_root(&self, root: &VerifyingKey) -> Result<(), TrustError> {
        let found = &self.bundle.terms().root;
        if found == root {
            return Ok(());
        }
        Err(TrustError::OtherRoot {
            found: found.id(),
            expected: root.id(),
        })
    }

    /// Verifies every signature. Each must be by the root or by one of `keys`.
    fn check_signatures(&self, root: &VerifyingKey, keys: &[BundleKey]) -> Result<(), TrustError> {
        for &(kid, signature) in &self.signatures {
            let key = find_signer(kid, root, keys).ok_or(TrustError::UnknownSigner { kid })?;
            self.check_signature(key, &signature)?;
        }
        Ok(())
    }

    fn check_signature(&self, key: &VerifyingKey, signature: &Signature) -> Result<(), JwsError> {
        let valid = key.has_signed(TextKind::Bundle, &self.payload, signature);
        valid.ok_or(JwsError::Signature { kid: key.id() })
    }
}

fn find_signer<'k>(
    kid: KeyId,
    root: &'k VerifyingKey,
    keys: &'k [BundleKey],
) -> Option<&'k VerifyingKey> {
    let keys = keys.iter().map(|key| &key.key);
    keys.chain([root]).find(|key| key.id() == kid)
}

#[cfg(test)]
mod tests;
