//! Everything that a resource needs to refuse a late write: ids and names, certificate
//! verification, and the fencing decision.
//!
//! The crate is synchronous and deterministic. It uses no network, clock or randomness. The time is
//! an argument, so every verdict can be reproduced.
//!
//! A resource keeps a [`Verifier`]. Its public keys come from a plain key set, or from trust
//! bundles that chain back to a pinned root. The verifier turns a token into a [`Certificate`]. The
//! resource then calls [`decide()`] for each write, inside its own atomic step. A resource without
//! intents and revisions can call [`admit`] instead, and store one [`FenceText`] for each scope.
//!
//! # Example
//!
//! The resource in this example is one text in memory, so `&mut` is its atomic step. A real
//! resource stores the fence with its data, in one transaction. The crate `epoch-guard` does that
//! for SQLite and PostgreSQL.
//!
//! ```
//! use std::error::Error;
//!
//! use epoch_core::{
//!     Certificate, Fence, KeySet, ProposedWrite, Refusal, Scope, Verdict, Verifier, decide,
//! };
//!
//! struct Report {
//!     scope: Scope,
//!     fence: Option<Fence>,
//!     text: String,
//! }
//!
//! impl Report {
//!     fn write(&mut self, certificate: &Certificate, text: &str) -> Result<(), Refusal> {
//!         let fence = self.fence.clone();
//!         let decision = decide(&ProposedWrite {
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
//! # let jwks = file("jwks.json")?;
//! # let vectors = file("certificates.json")?;
//! # let tokens: Vec<_> = vectors.split("\"valid\"").skip(1).flat_map(|vector| vector.split('"')).filter(|text| text.starts_with("eyJ")).collect();
//! # let cluster_id = "018f4d1c-0000-7000-8000-00000000000a";
//! # let now_ms = 1_767_225_600_000;
//! # let token = tokens[0];
//! # let revoked = tokens[1];
//! // `jwks` is a node's /.well-known/jwks.json, and `token` the certificate that a worker sent.
//! let verifier = Verifier::new(cluster_id.parse()?, KeySet::from_jwks(jwks.as_bytes())?);
//! let scope = "reports/research-note".parse()?;
//! let mut report = Report { scope, fence: None, text: String::new() };
//!
//! let certificate = verifier.verify(token, now_ms)?;
//! report.write(&certificate, "first")?;
//!
//! // Once the resource has seen a higher epoch, that worker is shut out.
//! # assert_eq!(report.write(&verifier.verify(revoked, now_ms)?, ""), Err(Refusal::Holderless));
//! let late = report.write(&certificate, "late");
//! assert!(matches!(late, Err(Refusal::Superseded { .. })));
//! assert_eq!(report.text, "first");
//! # Ok(())
//! # }
//! ```
//!
//! To follow key rotations, take the verifier from `TrustFollower` of the crate `epoch-client`.
//!
//! # Source files
//!
//! | Subject | Files |
//! | --- | --- |
//! | The fencing decision | `decide.rs` admits, replays or refuses a write; the PostgreSQL guard repeats it in SQL. It compares a fence (`fence.rs`) and an intent (`intent.rs`). `fence_text.rs` applies the same rule to a fence that is stored as one text. `refusal.rs` has the refusals, and `barrier.rs` the receipt of a barrier. |
//! | Certificates | `claims.rs` and `validity.rs` have the claims. `verify.rs` checks the signatures, `verify/claims.rs` the claims, and `verify/error.rs` lists what can fail. The result is in `certificate.rs`. `cached_verifier.rs` remembers results. |
//! | Trust | `pin.rs` is a resource's trust anchor, and `pins.rs` a list of them. `bundle.rs` is a trust bundle, `signed_bundle.rs` says who must sign it, and `trust.rs` how a verifier adopts it; `trust_error.rs` has their errors. `trust/stored.rs` keeps trust across restarts. |
//! | Other signed texts | Operators' statements (`statement.rs`), nodes' offers of new keys (`key_offer.rs`), and their proofs of a quorum (`quorum_proof.rs`). |
//! | Proof of possession | `proof.rs` verifies a proof, and `proof/replay.rs` refuses its second use. `thumbprint.rs` reads the holder's public key. |
//! | Keys | `keys.rs` has public keys and key sets, and `small_order.rs` the keys that never verify. Private keys need the feature `sign`: a node's (`sign.rs`), a holder's (`holder_key.rs`), and the root key with its file (`root_key.rs`). |
//! | Ids and names | Epochs, ids and log positions (`id.rs`); the time in an epoch (`epoch_time.rs`); what a scope, holder or principal may be called (`name.rs`); a set of scopes (`scope_set.rs`); session ids (`session_id.rs`); a task's attempts and their shared intent (`task.rs`); the digest of a session's grants (`grants_digest.rs`); the handle of a grant that spans steps (`grant_handle.rs`). |
//! | Error reasons | `reason.rs` lists the reasons of the whole system. A new reason also needs its codes in `epoch-proto`. |
//! | Parsing | `jws.rs` parses all signed texts, `json.rs` refuses duplicate keys, and `fields.rs` reads typed members. `encoding.rs` has base64url and SHA-256, and `text.rs` reads text input. |
//! | Locks | `sync.rs` |
//! | Tests | Fixtures (`testing.rs`), vectors for other languages (`golden.rs`, `golden_fences.rs`, `golden_trust.rs`), and damaged input (`mutation.rs`). |
//!
//! Architecture invariants:
//!
//! - The scope comes from the resource, never from the certificate.
//! - Input is untrusted until it is parsed, once, into a type whose values are always valid.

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
mod fence;
mod fence_text;
mod fields;
mod grant_handle;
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
mod pins;
mod proof;
mod quorum_proof;
mod reason;
mod refusal;
#[cfg(any(test, feature = "sign"))]
mod root_key;
mod scope_set;
mod session_id;
#[cfg(any(test, feature = "sign"))]
mod sign;
mod signed_bundle;
mod small_order;
mod statement;
mod sync;
mod task;
mod text;
mod thumbprint;
mod trust;
mod trust_error;
mod validity;
mod verify;

#[cfg(test)]
mod golden;
#[cfg(test)]
mod golden_fences;
#[cfg(test)]
mod golden_trust;
#[cfg(test)]
mod mutation;
#[cfg(test)]
mod testing;

pub use barrier::Receipt;
pub use bundle::{
    BUNDLE_AGE_S, BUNDLE_BYTES_MAX, BUNDLE_LIFETIME_S, Bundle, BundleError, BundleKey, BundleRank,
    BundleTerms,
};
pub use cached_verifier::CachedVerifier;
pub use certificate::Certificate;
pub use claims::{Claims, ClaimsError};
pub use decide::{Advance, Decision, ProposedWrite, Verdict, decide, decide_advance};
pub use fence::{Fence, Grant};
pub use fence_text::{FENCE_TEXT_BYTES, FenceText, FenceTextError, admit, admit_barrier};
pub use fields::FieldError;
pub use grant_handle::{GRANT_HANDLE_BYTES_MAX, GrantHandle, GrantHandleError};
#[cfg(any(test, feature = "sign"))]
pub use holder_key::HolderKey;
pub use id::{
    AttemptNumber, ClusterId, Cursor, Epoch, IdError, Incarnation, NodeId, OpenId, Position,
    RequestId, StepNumber,
};
pub use intent::{Intent, IntentRecord, PayloadDigest};
pub use jws::{JwsError, PARTS_MAX};
pub use keys::{KeyId, KeySet, KeySetError, VerifyingKey, VerifyingKeyError};
pub use name::{Holder, IntentId, NameError, Scope, Task};
pub use pin::{Pin, PinError};
pub use pins::{PINS_MAX, Pins, PinsError};
pub use proof::{
    PROOF_BYTES_MAX, PROOF_WINDOW_MS_DEFAULT, PROOFS_REMEMBERED_DEFAULT, Presented, ProofError,
    ProofVerifier, UsedProof,
};
pub use reason::Reason;
pub use refusal::Refusal;
pub use scope_set::{SCOPE_SET_MAX, ScopeSet, ScopeSetError};
pub use session_id::{GrantHash, SessionHash, SessionId};
#[cfg(any(test, feature = "sign"))]
pub use sign::SigningKeyError;
pub use signed_bundle::SignedBundle;
pub use statement::StatementError;
pub use task::TaskAttempt;
pub use thumbprint::{HolderJwkError, Thumbprint};
pub use trust::{StoredTrustError, Trust};
pub use trust_error::TrustError;
pub use validity::{JTI_BYTES_MAX, Validity};
pub use verify::{MAX_FUTURE_MS_DEFAULT, SKEW_MS_DEFAULT, Verifier, VerifyError};

// Only epochd's own crates use the rest: to sign, to share a limit, and to read text. It can change
// in any release.
#[doc(hidden)]
pub mod epoch_time;
#[doc(hidden)]
pub use self::{
    bundle::{BUNDLE_KEYS_MAX, BUNDLE_NODES_MAX},
    claims::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX, TOKEN_BYTES_MAX, issuer},
    grants_digest::GrantsDigest,
    id::{EPOCH_EXCLUSIVE_MAX, is_placeholder},
    jws::{Signature, TextKind, compose},
    key_offer::{KeyOffer, OfferError},
    keys::JWKS_BYTES_MAX,
    name::{HOLDER_BYTES_MAX, Principal, SCOPE_BYTES_MAX},
    statement::{MAX_FUTURE_S_MAX, Statement, StatementKind},
    text::{
        NotText, decode_text, decode_text_lossy, error_chain, looks_secret, path_unless_secret,
        trimmed,
    },
    trust::TRUST_BYTES_MAX,
};
#[cfg(any(test, feature = "sign"))]
#[doc(hidden)]
pub use self::{
    root_key::{FirstTerms, ROOT_KEY_BYTES_MAX, RootKey, RootKeyError, RootKeyFileError},
    sign::SigningKey,
};
