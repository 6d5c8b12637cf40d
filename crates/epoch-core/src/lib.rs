//! Everything that a resource needs to refuse a late write: ids and names, certificate
//! verification, and the fencing decision.
//!
//! The crate is synchronous and deterministic. It uses no network, clock or randomness. The time is
//! an argument, so every verdict can be reproduced.
//!
//! A resource keeps a [`Verifier`]. Its public keys come from a plain key set, or from trust
//! bundles that chain back to a pinned root. The verifier turns a token into a [`Certificate`]. The
//! resource then calls [`decide()`] for each write, inside its own atomic step.

#![deny(
    clippy::indexing_slicing,
    clippy::as_conversions,
    clippy::wildcard_enum_match_arm
)]

mod barrier;
mod bundle;
mod cached_verifier;
mod certificate;
mod claims;
mod decide;
mod encoding;
mod fields;
mod grants_digest;
#[cfg(any(test, feature = "sign"))]
mod holder_key;
mod id;
mod intent;
mod json;
mod jws;
mod key_offer;
mod keys;
mod name;
mod pin;
mod proof;
mod reason;
mod refusal;
#[cfg(any(test, feature = "sign"))]
mod root_key;
mod session_id;
#[cfg(any(test, feature = "sign"))]
mod sign;
mod signed_bundle;
mod statement;
mod text;
mod thumbprint;
mod trust;
mod verify;

#[cfg(test)]
mod golden;
#[cfg(test)]
mod golden_trust;
#[cfg(test)]
mod mutation;
#[cfg(test)]
mod testing;

pub use barrier::{Barrier, BarrierError, Receipt};
pub use bundle::{
    BUNDLE_AGE_S, BUNDLE_BYTES_MAX, BUNDLE_KEYS_MAX, BUNDLE_LIFETIME_S, BUNDLE_NODES_MAX, Bundle,
    BundleError, BundleKey, BundleRank, BundleTerms,
};
pub use cached_verifier::{CACHED_BYTES_MAX, CACHED_CERTIFICATES_MAX, CachedVerifier};
pub use certificate::Certificate;
pub use claims::{
    AUDIENCE_BYTES_MAX, AUDIENCES_MAX, Claims, ClaimsError, Grant, JTI_BYTES_MAX, TOKEN_BYTES_MAX,
    Validity, issuer,
};
pub use decide::{Advance, Attempt, Decision, Fence, Verdict, decide, decide_advance};
pub use fields::FieldError;
pub use grants_digest::GrantsDigest;
#[cfg(any(test, feature = "sign"))]
pub use holder_key::HolderKey;
pub use id::{
    ClusterId, Cursor, EPOCH_EXCLUSIVE_MAX, Epoch, IdError, Incarnation, NodeId, OpenId, Position,
    RequestId, is_placeholder,
};
pub use intent::{Intent, IntentRecord, PayloadDigest};
pub use jws::{JwsError, PARTS_MAX, Signature, TextKind, compose};
pub use key_offer::{KeyOffer, OfferError};
pub use keys::{
    JWKS_BYTES_MAX, JWKS_KEYS_MAX, KeyId, KeySet, KeySetError, VerifyingKey, VerifyingKeyError,
};
pub use name::{
    HOLDER_BYTES_MAX, Holder, INTENT_ID_BYTES_MAX, IntentId, NameError, PRINCIPAL_BYTES_MAX,
    Principal, SCOPE_BYTES_MAX, Scope,
};
pub use pin::{Pin, PinError};
pub use proof::{
    PROOF_BYTES_MAX, PROOF_JTI_BYTES_MAX, PROOF_TYPE, PROOF_WINDOW_MS_DEFAULT,
    PROOFS_REMEMBERED_DEFAULT, Presented, ProofError, ProofVerifier,
};
pub use reason::Reason;
pub use refusal::Refusal;
#[cfg(any(test, feature = "sign"))]
pub use root_key::{FirstTerms, ROOT_KEY_BYTES_MAX, RootKey, RootKeyError, RootKeyFileError};
pub use session_id::{GrantHash, SessionHash, SessionId};
#[cfg(any(test, feature = "sign"))]
pub use sign::{SigningKey, SigningKeyError};
pub use signed_bundle::SignedBundle;
pub use statement::{MAX_FUTURE_S_MAX, Statement, StatementError, StatementKind};
pub use text::{EncodingError, error_chain, to_utf8, trimmed, without_bom};
pub use thumbprint::{HOLDER_JWK_BYTES_MAX, HolderJwkError, Thumbprint};
pub use trust::{StoredTrustError, TRUST_BYTES_MAX, Trust, TrustError};
pub use verify::{MAX_FUTURE_MS_DEFAULT, SKEW_MS_DEFAULT, Verifier, VerifyError};
