//! Session ids, and the hashes that are derived from them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::encoding::{BYTES32_FORM, digest, sha256};
use crate::id::{IdError, OpenId, RequestId, hyphenated};
use crate::text::{canonical, sized_text};

/// A buffer size that fits each text that is hashed here.
const HASHED_BYTES: usize = 112;

/// A session's id: the open id that the client chose, and the log position of its Open call. If a
/// delayed duplicate of that call opens a session again, the position gives it a different id, so
/// the old session's request ids do not become valid again.
///
/// This is a bearer secret. Other callers see only its [`SessionHash`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// The open id, which the client chose.
    pub open_id: OpenId,
    /// The log index of the Open command.
    pub index: u64,
    /// The command's offset in its batch.
    pub offset: u32,
}

impl SessionId {
    /// The session's public name.
    #[must_use]
    pub fn hash(&self) -> SessionHash {
        SessionHash(sha256(sized_text(
            HASHED_BYTES,
            format_args!("epochd session\0{self}"),
        )))
    }
}

impl FromStr for SessionId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let parse = || {
            let mut parts = text.split('.');
            let id = Self {
                // Accept a placeholder as the open id: a stored session of an early format may
                // have one.
                open_id: OpenId(hyphenated(parts.next()?)?),
                index: parts.next()?.parse().ok()?,
                offset: parts.next()?.parse().ok()?,
            };
            canonical(id, text)
        };
        parse().ok_or(IdError::MalformedSecret {
            what: "session_id",
            form: "<open id>.<index>.<offset>",
        })
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.open_id, self.index, self.offset)
    }
}

/// Declares a hash of a session id. Its parse error omits the input, which may be the id itself.
macro_rules! hash {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        digest!(
            $(#[$doc])*
            #[derive(Serialize, Deserialize)]
            #[serde(try_from = "String", into = "String")]
            $name(pub [u8; 32]),
            IdError,
            |_secret| IdError::MalformedSecret { what: $what, form: BYTES32_FORM }
        );

        impl TryFrom<String> for $name {
            type Error = IdError;
            fn try_from(text: String) -> Result<Self, IdError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(hash: $name) -> Self {
                hash.to_string()
            }
        }
    };
}

hash!(
    /// The SHA-256 of a session id. It identifies the session without giving access to it.
    SessionHash,
    "session"
);
hash!(
    /// The SHA-256 of a session id and a request id. It distinguishes two grants that have the same
    /// epoch, and is the same in every certificate of one grant.
    GrantHash,
    "grant"
);

impl GrantHash {
    /// The hash of one grant. A transferred grant has no request id, and is hashed with 0.
    #[must_use]
    pub fn of(session: &SessionId, request: Option<RequestId>) -> Self {
        let request = request.map_or(0, RequestId::get);
        let hashed = format_args!("epochd grant\0{session}\0{request}");
        Self(sha256(sized_text(HASHED_BYTES, hashed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN_ID: &str = "018f4d1c-0000-7000-8000-00000000000a";

    #[test]
    fn a_session_id_has_one_spelling_and_no_parse_error_reveals_it() {
        let text = format!("{OPEN_ID}.17.3");
        assert_eq!(text.parse::<SessionId>().unwrap().to_string(), text);
        let ends = [".17", ".17.3.4", ".017.3", ".+17.3"].map(|end| format!("{OPEN_ID}{end}"));
        let others = [
            String::new(),
            format!("x{text}"),
            text.to_uppercase(),
            text.replace('-', ""),
        ];
        let errors = ends
            .iter()
            .chain(&others)
            .map(|bad| bad.parse::<SessionId>().unwrap_err());
        for error in errors.chain([text.parse::<SessionHash>().unwrap_err()]) {
            assert!(!format!("{error} {error:?}").contains(OPEN_ID), "{error}");
        }
    }

    /// The expected values come from another SHA-256 implementation.
    #[test]
    fn the_hashes_of_a_session_and_its_grants_are_stable() {
        let id: SessionId = format!("{OPEN_ID}.17.3").parse().unwrap();
        let session = "SiOOUAHV4HzdzsklxUhynAcRLizSDxHYlKvngQeugH4";
        assert_eq!(session.parse(), Ok(id.hash()));
        let grant = GrantHash::of(&id, RequestId::new(7).ok()).to_string();
        assert_eq!(grant, "V37ilbW0h7PrkUOgiZadnAxC1EXJ83uWKpILQ9nWiIo");
    }
}
