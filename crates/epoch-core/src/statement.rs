//! An operator's statement: a temporary exception, signed with the root key.

use serde::Serialize;

use crate::claims::issuer;
use crate::fields::{self, FieldError, number, object, only_members, text};
use crate::id::{ClusterId, EPOCH_EXCLUSIVE_MAX};
use crate::json::{self, JsonObject};
use crate::jws::{JwsError, SignedText, TextKind};
use crate::keys::KeyId;
use crate::pin::Pin;
use crate::validity::{JTI_BYTES_MAX, Validity};

/// How far in the future a statement may be dated, in milliseconds.
const SKEW_MS: u64 = 30_000;
/// The upper bound for `seconds` in a [`StatementKind::MaxFuture`] statement: 366 days.
pub const MAX_FUTURE_S_MAX: u64 = 366 * 86_400;

/// What a statement allows until it expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatementKind {
    /// The cluster keeps granting although its time is ahead of real time.
    Clock,
    /// Guards accept epochs whose time is up to `seconds` ahead.
    MaxFuture {
        /// The limit, from 1 to [`MAX_FUTURE_S_MAX`].
        seconds: u64,
    },
}

/// Why a statement is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StatementError {
    /// The text is malformed, or its signature does not verify.
    #[error(transparent)]
    Jws(#[from] JwsError),
    /// The payload is not strict JSON.
    #[error(
        "the statement is not a strict JSON object: {detail}; have the operator sign a new one"
    )]
    Malformed {
        /// A description of the defect.
        detail: String,
    },
    /// A member is missing, malformed or unknown.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// This version does not know the statement's kind.
    #[error("the statement is of the unknown kind {kind:?}; use a version that knows it")]
    Kind {
        /// The input, cut to 64 characters.
        kind: String,
    },
    /// `seconds` is out of range.
    #[error("max_future is {seconds} s; it must be from 1 to {MAX_FUTURE_S_MAX}")]
    Seconds {
        /// The actual value.
        seconds: u64,
    },
    /// `iat`, `exp` or `jti` is out of bounds.
    #[error(
        "iat and exp must be below 2^53 and in this order, jti of 1 to {JTI_BYTES_MAX} bytes; \
         have the operator sign a new statement"
    )]
    Validity,
    /// The statement is for another cluster.
    #[error("the statement is for cluster {found}, expected {expected}; check which one it is for")]
    OtherCluster {
        /// The cluster that the statement names.
        found: ClusterId,
        /// The cluster expected.
        expected: ClusterId,
    },
    /// A key other than the root key has signed.
    #[error(
        "the statement is signed by the key {kid}; only the root key {root} may sign it, alone"
    )]
    NotRootSigned {
        /// The signer's key.
        kid: KeyId,
        /// The root key.
        root: KeyId,
    },
    /// The statement has expired.
    #[error("the statement expired at {expires_at_s} s, now is {now_ms} ms; make another one")]
    Expired {
        /// `exp`, in seconds.
        expires_at_s: u64,
        /// The reader's time, in milliseconds.
        now_ms: u64,
    },
    /// The statement is dated in the future.
    #[error(
        "the statement is issued at {issued_at_s} s, after now ({now_ms} ms); check the clocks"
    )]
    IssuedInFuture {
        /// `iat`, in seconds.
        issued_at_s: u64,
        /// The reader's time, in milliseconds.
        now_ms: u64,
    },
    /// A clock statement was given to a resource. It applies only to the cluster.
    #[error("a statement about the cluster's clock applies only to the cluster; send it to a node")]
    ForTheCluster,
    /// The verifier has a plain key set instead of a pinned root.
    #[error("this verifier has a plain key set, no pinned root; give it the pin")]
    NotPinned,
}

/// A statement with valid content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    cluster: ClusterId,
    validity: Validity,
    kind: StatementKind,
}

impl Statement {
    /// Creates a statement for a cluster.
    ///
    /// # Errors
    /// The validity or `seconds` is out of bounds.
    pub fn new(
        cluster: ClusterId,
        validity: Validity,
        kind: StatementKind,
    ) -> Result<Self, StatementError> {
        let in_order = validity.issued_at_s < validity.expires_at_s
            && validity.expires_at_s < EPOCH_EXCLUSIVE_MAX;
        if !in_order || !(1..=JTI_BYTES_MAX).contains(&validity.jti.len()) {
            return Err(StatementError::Validity);
        }
        match kind {
            StatementKind::MaxFuture { seconds } if !(1..=MAX_FUTURE_S_MAX).contains(&seconds) => {
                Err(StatementError::Seconds { seconds })
            }
            StatementKind::Clock | StatementKind::MaxFuture { .. } => Ok(Self {
                cluster,
                validity,
                kind,
            }),
        }
    }

    /// Reads and verifies a signed text at the time `now_ms` (milliseconds since 1970).
    ///
    /// # Errors
    /// The error's variant names the check that failed.
    pub fn verify(text: &str, pin: &Pin, now_ms: u64) -> Result<Self, StatementError> {
        let statement = Self::verify_signature(text, pin)?;
        let validity = &statement.validity;
        let issued_at_s = validity.issued_at_s;
        let expires_at_s = validity.expires_at_s;
        if !statement.holds_at(now_ms) {
            return Err(StatementError::Expired {
                expires_at_s,
                now_ms,
            });
        }
        if issued_at_s.saturating_mul(1_000) > now_ms.saturating_add(SKEW_MS) {
            return Err(StatementError::IssuedInFuture {
                issued_at_s,
                now_ms,
            });
        }
        Ok(statement)
    }

    /// Like [`verify`](Self::verify), but ignores the dates. Use it for a statement that was
    /// adopted earlier.
    pub(crate) fn verify_signature(text: &str, pin: &Pin) -> Result<Self, StatementError> {
        let text = SignedText::parse(TextKind::Statement, text)?;
        for part in &text.parts {
            let kid = part.kid;
            let root = pin.root.id();
            if kid != root {
                return Err(StatementError::NotRootSigned { kid, root });
            }
            part.check(&pin.root)?;
        }
        let payload = text.payload()?;
        let map = json::object(&payload).map_err(|error| StatementError::Malformed {
            detail: error.to_string(),
        })?;
        let statement = Self::read(&map)?;
        let found = statement.cluster;
        let expected = pin.cluster;
        if found != expected {
            return Err(StatementError::OtherCluster { found, expected });
        }
        Ok(statement)
    }

    fn read(map: &JsonObject) -> Result<Self, StatementError> {
        const MEMBERS: [&str; 5] = ["iss", "iat", "exp", "jti", "statement"];
        only_members(map, "the statement", &MEMBERS)?;
        let validity = Validity::read(map)?;
        let content = object(map, "statement")?;
        let kind = match text(content, "statement.kind")? {
            "clock" => {
                only_members(content, "the statement", &["kind"])?;
                StatementKind::Clock
            }
            "max_future" => {
                only_members(content, "the statement", &["kind", "seconds"])?;
                let seconds = number(content, "statement.seconds")?;
                StatementKind::MaxFuture { seconds }
            }
            other => {
                return Err(StatementError::Kind {
                    kind: json::excerpt(other),
                });
            }
        };
        Self::new(fields::cluster(map)?, validity, kind)
    }

    /// Whether the statement is still valid at `now_ms`. No skew is allowed: an exception ends when
    /// the operator said it would.
    #[must_use]
    pub fn holds_at(&self, now_ms: u64) -> bool {
        self.validity.expires_at_s.saturating_mul(1_000) > now_ms
    }

    /// The cluster that the statement is for.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The validity period and the unique id.
    #[must_use]
    pub fn validity(&self) -> &Validity {
        &self.validity
    }

    /// What the statement allows.
    #[must_use]
    pub fn kind(&self) -> StatementKind {
        self.kind
    }

    /// The JSON payload. Equal statements give equal bytes.
    #[must_use]
    pub fn to_json(&self) -> String {
        let (kind, seconds) = match self.kind {
            StatementKind::Clock => ("clock", None),
            StatementKind::MaxFuture { seconds } => ("max_future", Some(seconds)),
        };
        let wire = WireStatement {
            iss: issuer(self.cluster),
            iat: self.validity.issued_at_s,
            exp: self.validity.expires_at_s,
            jti: &self.validity.jti,
            statement: WireContent { kind, seconds },
        };
        json::to_text(&wire)
    }
}

#[derive(Serialize)]
struct WireStatement<'a> {
    iss: String,
    iat: u64,
    exp: u64,
    jti: &'a str,
    statement: WireContent,
}

#[derive(Serialize)]
struct WireContent {
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds: Option<u64>,
}

#[cfg(test)]
mod tests;
