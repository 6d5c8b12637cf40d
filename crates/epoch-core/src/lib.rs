//! Everything that a resource needs to refuse a late write: ids and names, certificate
//! verification, and the fencing decision.
//!
//! The crate is synchronous and deterministic. It uses no network, clock or randomness. The time is
//! an argument, so every verdict can be reproduced.
//!
//! A resource keeps a [`Verifier`]. Its public keys come from a plain key set, or from trust
//! bundles that chain back to a pinned root. The verifier turns a token into a [`Certificate`]. The
//! resource then calls [`decide()`] for each write, inside its own atomic step.
//!
//! # Example
//!
//! This resource is one text in memory, so `&mut` is its atomic step. A real one stores the fence
//! with its data, in one transaction. The crate `epoch-guard` does that for SQLite and PostgreSQL.
//!
//! ```
//! use std::error::Error;
//!
//! use epoch_core::{Attempt, Certificate, Fence, KeySet, Refusal, Scope, Verdict, Verifier, decide};
//!
//! struct Note {
//!     scope: Scope,
//!     fence: Option<Fence>,
//!     text: String,
//! }
//!
//! impl Note {
//!     fn write(&mut self, certificate: &Certificate, text: &str) -> Result<(), Refusal> {
//!         let fence = self.fence.clone();
//!         let decision = decide(&Attempt {
//!             scope: &self.scope, // the resource's own, never the certificate's
//!             fence: fence.as_ref(),
//!             certificate,
//!             intent: None,
//!             recorded: None,
//!             expected_revision: None,
//!             revision: 0,
//!         });
//!         // Store a raised fence whatever the verdict.
//!         if let Some(fence) = decision.raise {
//!             self.fence = Some(fence);
//!         }
//!         match decision.verdict {
//!             Verdict::Admit => self.text = text.to_owned(),
//!             Verdict::Replay(_) => {}
//!             Verdict::Refuse(refusal) => return Err(refusal),
//!         }
//!         Ok(())
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn Error>> {
//! # let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden");
//! # let file = |name| std::fs::read_to_string(format!("{golden}/{name}"));
//! # let (jwks, vectors) = (file("jwks.json")?, file("certificates.json")?);
//! # let tokens: Vec<_> = vectors.split("\"valid\"").skip(1).flat_map(|it| it.split('"')).filter(|it| it.starts_with("eyJ")).collect();
//! # let (cluster_id, now_ms) = ("018f4d1c-0000-7000-8000-00000000000a", 1_767_225_600_000);
//! # let (token, revoked) = (tokens[0], tokens[1]);
//! // `jwks` is a node's /.well-known/jwks.json, and `token` the certificate that a worker sent.
//! let verifier = Verifier::new(cluster_id.parse()?, KeySet::from_jwks(jwks.as_bytes())?);
//! let scope = "reports/research-note".parse()?;
//! let mut note = Note { scope, fence: None, text: String::new() };
//!
//! let certificate = verifier.verify(token, now_ms)?;
//! note.write(&certificate, "first")?;
//!
//! // Once the resource has seen a higher epoch, that worker is shut out.
//! # assert_eq!(note.write(&verifier.verify(revoked, now_ms)?, ""), Err(Refusal::Holderless));
//! let late = note.write(&certificate, "late");
//! assert!(matches!(late, Err(Refusal::Superseded { .. })));
//! assert_eq!(note.text, "first");
//! # Ok(())
//! # }
//! ```
//!
//! To follow key rotations, take the verifier from `TrustFollower` of the crate `epoch-client`.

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
pub mod epoch_time;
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
    PROOFS_REMEMBERED_DEFAULT, Presented, ProofError, ProofVerifier, UsedProof,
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
