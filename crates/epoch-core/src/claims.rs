//! The claims of a certificate, as types whose values are always valid.

use serde::Serialize;

use crate::fence::{Fence, Grant};
use crate::id::{ClusterId, EPOCH_EXCLUSIVE_MAX, Epoch, Incarnation, Position};
use crate::json;
use crate::jws::JwsError;
use crate::name::{Holder, Scope};
use crate::session_id::GrantHash;
use crate::thumbprint::Thumbprint;
use crate::validity::{JTI_BYTES_MAX, Validity};

/// Longest certificate with one signature, in bytes. A longer one is refused before it is parsed.
pub const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// The most audiences that one certificate may have.
pub const AUDIENCES_MAX: usize = 16;
/// Longest audience, in bytes.
pub const AUDIENCE_BYTES_MAX: usize = 256;

/// The `iss` of a cluster's certificates: `epochd:<cluster id>`.
#[must_use]
pub fn issuer(cluster: ClusterId) -> String {
    format!("epochd:{cluster}")
}

/// Why claims are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimsError {
    /// `exp` is not after `iat`.
    #[error("exp {expires_at_s} is not after iat {issued_at_s}; ask for a longer validity")]
    ValidityEmpty {
        /// `iat`, in seconds.
        issued_at_s: u64,
        /// `exp`, in seconds.
        expires_at_s: u64,
    },
    /// A number is not below 2^53, so it would not be exact in JSON.
    #[error("{claim} is {value}; it must be below 2^53")]
    NumberTooLarge {
        /// Which claim.
        claim: &'static str,
        /// The actual value.
        value: u64,
    },
    /// `jti` is empty or too long.
    #[error("jti has {len} bytes; give it 1 to {JTI_BYTES_MAX}")]
    JtiLength {
        /// The actual length, in bytes.
        len: usize,
    },
    /// Too many audiences.
    #[error("{count} audiences are given; at most {AUDIENCES_MAX} are allowed")]
    TooManyAudiences {
        /// The actual number.
        count: usize,
    },
    /// An audience is empty or too long.
    #[error("an audience has {len} bytes; give it 1 to {AUDIENCE_BYTES_MAX}")]
    AudienceLength {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The signed token would exceed the size that verifiers accept.
    #[error("the certificate cannot be encoded: {0}")]
    Jws(#[from] JwsError),
}

/// The claims of one certificate.
#[derive(Debug, Clone, PartialEq)]
pub struct Claims {
    cluster: ClusterId,
    scope: Scope,
    fence: Fence,
    validity: Validity,
    audiences: Vec<String>,
    confirmation: Option<Thumbprint>,
}

impl Claims {
    /// Creates the claims of a certificate for `fence` in `scope`. A fence without a grant makes a
    /// holderless certificate, which a revoke returns and which is valid only for barriers.
    ///
    /// # Errors
    /// `exp` is not after `iat`, a number is not below 2^53, or `jti` is empty or too long.
    pub fn new(
        cluster: ClusterId,
        scope: Scope,
        fence: Fence,
        validity: Validity,
    ) -> Result<Self, ClaimsError> {
        let issued_at_s = validity.issued_at_s;
        let expires_at_s = validity.expires_at_s;
        for (claim, value) in [
            ("iat", issued_at_s),
            ("exp", expires_at_s),
            ("fence.term", fence.position.term),
            ("fence.leader", fence.position.leader),
            ("fence.index", fence.position.index),
        ] {
            if value >= EPOCH_EXCLUSIVE_MAX {
                return Err(ClaimsError::NumberTooLarge { claim, value });
            }
        }
        if expires_at_s <= issued_at_s {
            return Err(ClaimsError::ValidityEmpty {
                issued_at_s,
                expires_at_s,
            });
        }
        let len = validity.jti.len();
        if !(1..=JTI_BYTES_MAX).contains(&len) {
            return Err(ClaimsError::JtiLength { len });
        }
        Ok(Self {
            cluster,
            scope,
            fence,
            validity,
            audiences: Vec::new(),
            confirmation: None,
        })
    }

    /// Restricts the certificate to these resources (`aud`). An empty list means no restriction.
    ///
    /// # Errors
    /// There are too many audiences, or one is empty or too long.
    pub fn with_audiences(mut self, audiences: Vec<String>) -> Result<Self, ClaimsError> {
        let count = audiences.len();
        if count > AUDIENCES_MAX {
            return Err(ClaimsError::TooManyAudiences { count });
        }
        let mut lens = audiences.iter().map(String::len);
        if let Some(len) = lens.find(|len| !(1..=AUDIENCE_BYTES_MAX).contains(len)) {
            return Err(ClaimsError::AudienceLength { len });
        }
        self.audiences = audiences;
        Ok(self)
    }

    /// Binds the certificate to the holder's own key (`cnf`, RFC 7800 and RFC 9449).
    #[must_use]
    pub fn with_confirmation(mut self, key: Thumbprint) -> Self {
        self.confirmation = Some(key);
        self
    }

    /// The cluster that issued the grant.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The scope granted.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// The fence that a resource stores when it admits this certificate.
    #[must_use]
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// The incarnation in which the scope was granted.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.fence.incarnation
    }

    /// The epoch granted.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.fence.epoch
    }

    /// The grant's position in the log.
    #[must_use]
    pub fn position(&self) -> Position {
        self.fence.position
    }

    /// The holder and the grant's hash. `None` in a holderless certificate, which is valid only for
    /// barriers.
    #[must_use]
    pub fn grant(&self) -> Option<&Grant> {
        self.fence.grant.as_ref()
    }

    /// The holder, unless the certificate is holderless.
    #[must_use]
    pub fn holder(&self) -> Option<&Holder> {
        self.grant().map(|grant| &grant.holder)
    }

    /// The validity period and the unique id.
    #[must_use]
    pub fn validity(&self) -> &Validity {
        &self.validity
    }

    /// The resources that may accept the certificate. Empty if it is unrestricted.
    #[must_use]
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// Returns the holder's key (`cnf`), if the session was opened with one. The caller must then
    /// prove possession of it.
    #[must_use]
    pub fn confirmation(&self) -> Option<Thumbprint> {
        self.confirmation
    }

    /// The token's JSON payload. Every signer produces the same bytes.
    #[must_use]
    pub fn to_json(&self) -> String {
        let wire = WireClaims {
            iss: issuer(self.cluster),
            sub: self.holder().map(Holder::as_str),
            aud: &self.audiences,
            iat: self.validity.issued_at_s,
            exp: self.validity.expires_at_s,
            jti: &self.validity.jti,
            cnf: self.confirmation.map(|key| WireConfirmation {
                jkt: key.to_string(),
            }),
            fence: WireFence {
                scope: self.scope.as_str(),
                incarnation: self.incarnation(),
                epoch: self.epoch(),
                position: self.position(),
                grant: self.grant().map(|grant| grant.hash),
            },
        };
        json::to_text(&wire)
    }
}

#[derive(Serialize)]
struct WireClaims<'a> {
    iss: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    sub: Option<&'a str>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    aud: &'a [String],
    iat: u64,
    exp: u64,
    jti: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cnf: Option<WireConfirmation>,
    fence: WireFence<'a>,
}

#[derive(Serialize)]
struct WireConfirmation {
    jkt: String,
}

#[derive(Serialize)]
struct WireFence<'a> {
    scope: &'a str,
    incarnation: Incarnation,
    epoch: Epoch,
    #[serde(flatten)]
    position: Position,
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<GrantHash>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    #[test]
    fn a_certificate_for_a_64_byte_scope_is_under_1_kib() {
        let mut claims = claims(42, &"h".repeat(33));
        claims.scope = Scope::parse(&"s".repeat(64)).unwrap();
        let token = signing_key(1).sign(&claims).unwrap();
        assert!(token.len() < 1024, "{}", token.len());
    }

    #[test]
    fn claims_out_of_bounds_are_refused() {
        let new = |index, expires_at_s, jti_len| {
            let mut fence = fence(42, "h");
            let mut validity = validity();
            fence.position.index = index;
            validity.expires_at_s = expires_at_s;
            validity.jti = "j".repeat(jti_len);
            Claims::new(cluster(), scope(), fence, validity)
        };
        let max = EPOCH_EXCLUSIVE_MAX;
        let later_s = NOW_S + 1;
        let too_large = |claim| Err(ClaimsError::NumberTooLarge { claim, value: max });
        assert!(new(max - 1, later_s, JTI_BYTES_MAX).is_ok());
        assert_eq!(new(max, later_s, 1), too_large("fence.index"));
        assert_eq!(new(1, max, 1), too_large("exp"));
        assert_err!(new(1, NOW_S, 1), ClaimsError::ValidityEmpty { .. });
        for len in [0, JTI_BYTES_MAX + 1] {
            assert_eq!(new(1, later_s, len), Err(ClaimsError::JtiLength { len }));
        }
        for (len, count) in [(0, 1), (1, AUDIENCES_MAX + 1), (AUDIENCE_BYTES_MAX + 1, 1)] {
            let audiences = vec!["a".repeat(len); count];
            assert!(claims(42, "h").with_audiences(audiences).is_err());
        }
    }
}
