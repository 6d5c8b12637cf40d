//! Why a JWT is refused.
//!
//! A message quotes only values from the token itself, never values from a rule. Anyone can get a
//! validly signed token from a public issuer, and must not learn the rules from a refusal.

use epoch_core::Principal;
use epochd_machine::IdentityText;

use crate::login::template::UnfitPrincipal;

/// Why a JWT is refused. Each message ends with the next step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum LoginRefusal {
    #[error("the token is not a valid JWT: {0}; send it exactly as its issuer made it")]
    Malformed(JwtDefect),
    #[error(
        "this is an epoch certificate, which is for resources and logs nobody in; send your platform's token"
    )]
    Certificate,
    #[error("the token's typ is {0}; send an identity token, whose typ is JWT")]
    Type(String),
    #[error("the token's alg is {0}; send one signed with RSA, ECDSA or Ed25519, such as RS256")]
    Algorithm(String),
    #[error(
        "no identity rule names the token's issuer, {0}; ask an operator to add one (epochctl identity put)"
    )]
    Issuer(String),
    #[error(
        "the token's key {id} is not among the known keys of {issuer}; get a new token, or ask an operator to check the issuer (epochctl identity list)"
    )]
    UnknownKey { issuer: IdentityText, id: String },
    #[error("the token's signature does not verify with the keys of {issuer}; get a new token")]
    Signature {
        issuer: IdentityText,
        /// The first bytes of the signature. They identify the missing key, because an issuer may
        /// have replaced a key and kept its id.
        id: String,
    },
    #[error(
        "the token expired {0} s ago; get a new one, and keep it in a token file, which clients read again for each call"
    )]
    Expired(u64),
    #[error(
        "the token is not valid for another {0} s; check the clocks of its issuer and the nodes"
    )]
    Early(u64),
    #[error(
        "no rule of this issuer accepts the token's audience, {0}; request a token for the rule's audience"
    )]
    Audience(String),
    #[error(
        "no rule of this issuer and audience accepts the token's subject, {0}; ask an operator to add one (epochctl identity put)"
    )]
    Subject(String),
    #[error(
        "the token's claim {claim} is {value}, which the rule for its subject does not accept; ask an operator to check the rule (a nested claim is written /outer/inner)"
    )]
    Claim { claim: String, value: String },
    #[error("the token gives no principal: {0}; ask an operator to change the rule's principal")]
    Principal(UnfitPrincipal),
    #[error(
        "the token's claims give the principal {0}, which is an operator; ask for a rule with a fixed principal, or to have operate revoked"
    )]
    Operator(Principal),
}

impl LoginRefusal {
    /// Returns the issuer whose newer keys might verify the token, and an id for the missing key.
    pub fn issuer_to_ask(&self) -> Option<(&IdentityText, &String)> {
        match self {
            Self::UnknownKey { issuer, id } | Self::Signature { issuer, id } => Some((issuer, id)),
            _ => None,
        }
    }
}

/// What is wrong with a token's form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum JwtDefect {
    #[error("it does not have three parts")]
    Parts,
    #[error("its header is not JSON in base64url")]
    Header,
    #[error("its header has crit, and no extension is supported")]
    CriticalExtension,
    #[error("its claims are not JSON in base64url")]
    Claims,
    #[error("its signature is not base64url")]
    Signature,
    #[error("exp, nbf and iat must be seconds since 1970")]
    Time,
    #[error("it has no exp, so it would never expire")]
    NoExpiry,
}
