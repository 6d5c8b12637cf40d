//! Why a token is not a valid certificate, and whether newer keys can change that.

use crate::claims::ClaimsError;
use crate::fields::FieldError;
use crate::id::{Epoch, Incarnation};
use crate::jws::JwsError;
use crate::keys::KeyId;
use crate::name::NameError;
use crate::reason::Reason;

/// Why a token is not a valid certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The token is malformed, or a signature does not verify.
    #[error(transparent)]
    Jws(#[from] JwsError),
    /// The key is unknown. Fetch the key set or the bundles again, with a rate limit, and retry.
    #[error("the key {kid} is not known; fetch the key set or the chain of bundles again")]
    UnknownKey {
        /// Which key.
        kid: KeyId,
    },
    /// Several signatures are required, which needs a bundle to map keys to nodes.
    #[error(
        "{needed} signatures are required, and a plain key set does not say which node has which \
         key; pin the root and give the verifier bundles"
    )]
    BundleNeeded {
        /// How many nodes must have signed.
        needed: usize,
    },
    /// There is no bundle yet, or a follower of the bundles cannot rely on the one that it has.
    #[error("the verifier has no current trust bundle; fetch the chain of bundles")]
    NoBundle,
    /// The bundle has expired: fetch it again.
    #[error(
        "the trust bundle expired at {expires_at_s}, now is {} (seconds since 1970); \
         fetch the chain of bundles again",
        .now_ms / 1_000
    )]
    BundleExpired {
        /// `exp`, in seconds.
        expires_at_s: u64,
        /// The verifier's time, in milliseconds.
        now_ms: u64,
    },
    /// Too few nodes signed.
    #[error(
        "signatures by different nodes: {found}, needed: {needed}; ask for a quorum certificate"
    )]
    TooFewSignatures {
        /// How many different nodes signed.
        found: usize,
        /// How many nodes must sign.
        needed: usize,
    },
    /// The cluster was restored after the certificate was issued.
    #[error("incarnation {presented} is below the bundle's {current}; {}", Reason::IncarnationVoid.next_step())]
    IncarnationVoid {
        /// The certificate's incarnation.
        presented: Incarnation,
        /// The bundle's incarnation.
        current: Incarnation,
    },
    /// The certificate says that the cluster was restored after the bundle was issued.
    #[error(
        "incarnation {presented} is above the bundle's {current}; fetch the chain of bundles again"
    )]
    IncarnationUnknown {
        /// The certificate's incarnation.
        presented: Incarnation,
        /// The bundle's incarnation.
        current: Incarnation,
    },
    /// The claims are not strict JSON.
    #[error("the claims are not a strict JSON object: {detail}")]
    ClaimsMalformed {
        /// A description of the defect.
        detail: String,
    },
    /// A claim is missing or malformed.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// A claim is out of bounds.
    #[error("the claims are out of bounds: {0}")]
    ClaimBounds(ClaimsError),
    /// The certificate is from another cluster.
    #[error("the issuer is {found:?}, expected {expected:?}")]
    Issuer {
        /// The input, cut to 64 characters.
        found: String,
        /// This verifier's cluster.
        expected: String,
    },
    /// The verifier requires an audience, and the certificate names none.
    #[error("the certificate names no audience; ask for one with aud {expected:?}")]
    AudienceMissing {
        /// This verifier's audience.
        expected: String,
    },
    /// The certificate is for other resources.
    #[error("the certificate is for another audience; ask for one with this resource's aud")]
    Audience,
    /// The certificate is dated in the future.
    #[error(
        "the certificate is issued at {issued_at_s} s, after now ({now_ms} ms); check the clocks"
    )]
    IssuedInFuture {
        /// `iat`, in seconds.
        issued_at_s: u64,
        /// The verifier's time, in milliseconds.
        now_ms: u64,
    },
    /// The certificate is not valid yet (`nbf`).
    #[error("the certificate is not valid before {not_before_s} s, now is {now_ms} ms")]
    NotYetValid {
        /// `nbf`, in seconds.
        not_before_s: u64,
        /// The verifier's time, in milliseconds.
        now_ms: u64,
    },
    /// The certificate has expired. The holder can request a fresh one for the same grant.
    #[error(
        "the certificate expired at {expires_at_s}, now is {} (seconds since 1970); \
         ask for a fresh one",
        .now_ms / 1_000
    )]
    Expired {
        /// `exp`, in seconds.
        expires_at_s: u64,
        /// The verifier's time, in milliseconds.
        now_ms: u64,
    },
    /// The epoch is not an integer from 1 to 2^53 - 1.
    #[error("the epoch is {found}; it must be an integer from 1 to 2^53 - 1")]
    Epoch {
        /// The actual value as JSON, cut to 64 characters.
        found: String,
    },
    /// The epoch's time is too far in the future. Admitting it would lock the scope until then.
    #[error(
        "epoch {epoch} lies too far ahead of now ({now_ms} ms); check the clocks of cluster and resource"
    )]
    EpochTooFar {
        /// The epoch.
        epoch: Epoch,
        /// The verifier's time, in milliseconds.
        now_ms: u64,
    },
    /// The scope is not a valid name.
    #[error("fence.scope: {0}")]
    Scope(NameError),
    /// The holder is not a valid name.
    #[error("sub: {0}")]
    Holder(NameError),
    /// Only one of `sub` and `fence.grant` is present.
    #[error("sub and fence.grant must both be there, or neither")]
    GrantIncomplete,
}

impl VerifyError {
    /// Whether newer keys may fix the error. If so, fetch the key set or the chain of bundles
    /// again, with a rate limit, and retry.
    #[must_use]
    pub fn needs_newer_keys(&self) -> bool {
        matches!(
            self,
            Self::UnknownKey { .. }
                | Self::NoBundle
                | Self::BundleExpired { .. }
                | Self::IncarnationUnknown { .. }
        )
    }

    /// Whether the verifier lacks the bundle that would decide, so that the certificate may be
    /// genuine. Answer that the resource is unavailable, and not that the certificate is invalid.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        matches!(
            self,
            Self::NoBundle | Self::BundleExpired { .. } | Self::IncarnationUnknown { .. }
        )
    }

    /// The stable reason that the API reports for this error.
    #[must_use]
    pub fn reason(&self) -> Reason {
        if matches!(self, Self::IncarnationVoid { .. }) {
            Reason::IncarnationVoid
        } else {
            Reason::CertificateInvalid
        }
    }
}
