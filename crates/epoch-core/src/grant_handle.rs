//! The handle by which a later step, in any process, resumes a grant.
//!
//! Invariant: no error and no `Debug` output shows any part of a handle's text, because the handle
//! contains a session id.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;
use serde_json::Value;

use crate::claims::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX, TOKEN_BYTES_MAX};
use crate::id::Epoch;
use crate::json::{self, JsonObject};
use crate::name::Scope;
use crate::session_id::SessionId;
use crate::text::{GRANT_HANDLE_PREFIX, trimmed};
use crate::{encoding, fields};

/// Longest handle, in bytes. Every grant's handle fits, because its certificate contains the same
/// scope and audience.
pub const GRANT_HANDLE_BYTES_MAX: usize = 2 * TOKEN_BYTES_MAX;

const MEMBERS: [&str; 5] = ["session_id", "scope", "epoch", "audience", "signatures"];

/// Names a grant that spans steps. Its text is one shell-safe word: `epochd-grant:`, then a JSON
/// object as base64url.
///
/// If the cluster has permissions, only the principal that took the grant can use its handle.
/// Otherwise anyone who has the handle can write under the grant, or release it.
#[derive(Clone, PartialEq, Eq)]
pub struct GrantHandle {
    session_id: SessionId,
    scope: Scope,
    epoch: Epoch,
    audience: Vec<String>,
    signatures: u32,
}

/// Why a text is not a [`GrantHandle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GrantHandleError {
    /// The text does not begin with `epochd-grant:`.
    #[error("this is not a grant's handle, which begins with {GRANT_HANDLE_PREFIX}")]
    NoPrefix,
    /// The text is longer than [`GRANT_HANDLE_BYTES_MAX`].
    #[error("the grant's handle has {len} bytes; at most {GRANT_HANDLE_BYTES_MAX} are allowed")]
    TooLong {
        /// The actual length, in bytes.
        len: usize,
    },
    /// The rest is not base64url of one JSON object without duplicate members.
    #[error("the grant's handle is damaged; check that it was stored and passed on whole")]
    Damaged,
    /// The object has a member that this version does not know.
    #[error("the grant's handle has an unknown member; use the version that made it")]
    UnknownMember,
    /// A member is missing or invalid.
    #[error("the grant's handle has no valid {member}; check that it was passed on unchanged")]
    Member {
        /// The member's name.
        member: &'static str,
    },
}

/// The JSON object, with its members in the order in which all libraries write them.
#[derive(Serialize)]
struct HandleJson<'a> {
    session_id: String,
    scope: &'a str,
    epoch: u64,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    audience: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    signatures: Option<u32>,
}

impl GrantHandle {
    /// Creates the handle of a grant that was acquired with this `audience` and this many
    /// `signatures`. As in an acquire, 0 signatures means one.
    #[must_use]
    pub fn new(
        session_id: SessionId,
        scope: Scope,
        epoch: Epoch,
        audience: Vec<String>,
        signatures: u32,
    ) -> Self {
        Self {
            session_id,
            scope,
            epoch,
            audience,
            signatures: signatures.max(1),
        }
    }

    /// The session that holds the grant: a bearer secret.
    #[must_use]
    pub fn session_id(&self) -> SessionId {
        self.session_id
    }

    /// The scope.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// The id of the run that holds this grant. It is the same in all steps, no other run has it,
    /// and it is no secret.
    #[must_use]
    pub fn run_id(&self) -> String {
        format!("{}.{}", self.session_id.hash(), self.epoch)
    }

    /// The run's first epoch. Its steps get higher ones.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The resources that the grant's certificates are restricted to. Empty means no restriction.
    #[must_use]
    pub fn audience(&self) -> &[String] {
        &self.audience
    }

    /// How many nodes sign the grant's certificates: at least 1.
    #[must_use]
    pub fn signatures(&self) -> u32 {
        self.signatures
    }
}

impl FromStr for GrantHandle {
    type Err = GrantHandleError;

    /// Ignores a byte-order mark and surrounding white space.
    fn from_str(text: &str) -> Result<Self, GrantHandleError> {
        let text = trimmed(text);
        let encoded = text.strip_prefix(GRANT_HANDLE_PREFIX);
        let encoded = encoded.ok_or(GrantHandleError::NoPrefix)?;
        if text.len() > GRANT_HANDLE_BYTES_MAX {
            return Err(GrantHandleError::TooLong { len: text.len() });
        }
        let map = encoding::decode(encoded).and_then(|bytes| json::object(&bytes).ok());
        let map = map.ok_or(GrantHandleError::Damaged)?;
        if json::unknown_member(&map, &MEMBERS).is_some() {
            return Err(GrantHandleError::UnknownMember);
        }
        let invalid = |member| GrantHandleError::Member { member };
        let epoch = fields::number(&map, "epoch").ok();
        let epoch = epoch.and_then(|number| Epoch::new(number).ok());
        let signatures = match map.contains_key("signatures") {
            true => fields::number32(&map, "signatures").ok(),
            false => Some(1),
        };
        Ok(Self::new(
            parsed(&map, "session_id").ok_or(invalid("session_id"))?,
            parsed(&map, "scope").ok_or(invalid("scope"))?,
            epoch.ok_or(invalid("epoch"))?,
            audience(&map).ok_or(invalid("audience"))?,
            signatures.ok_or(invalid("signatures"))?,
        ))
    }
}

fn parsed<T: FromStr>(map: &JsonObject, member: &str) -> Option<T> {
    map.get(member)?.as_str()?.parse().ok()
}

fn audience(map: &JsonObject) -> Option<Vec<String>> {
    let Some(list) = map.get("audience") else {
        return Some(Vec::new());
    };
    let list = list.as_array().filter(|list| list.len() <= AUDIENCES_MAX)?;
    let name = |item: &Value| {
        let name = item.as_str()?;
        let fits = (1..=AUDIENCE_BYTES_MAX).contains(&name.len());
        fits.then(|| name.to_owned())
    };
    list.iter().map(name).collect()
}

impl fmt::Display for GrantHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let object = json::to_text(&HandleJson {
            session_id: self.session_id.to_string(),
            scope: self.scope.as_str(),
            epoch: self.epoch.get(),
            audience: &self.audience,
            signatures: Some(self.signatures).filter(|nodes| *nodes > 1),
        });
        write!(f, "{GRANT_HANDLE_PREFIX}{}", encoding::encode(object))
    }
}

/// Shows the session's hash instead of its id.
impl fmt::Debug for GrantHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrantHandle")
            .field("session", &self.session_id.hash())
            .field("scope", &self.scope)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

/// The tests also make `handles.json`, the vectors for other languages. `golden.rs` says how to
/// rewrite it.
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::golden::rewritten;

    const HANDLES: &str = include_str!("../../../tests/golden/handles.json");
    const OPEN_ID: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11";

    fn handle(scope: &str, epoch: u64, audience: &[&str], signatures: u32) -> GrantHandle {
        GrantHandle::new(
            format!("{OPEN_ID}.42.0").parse().unwrap(),
            scope.parse().unwrap(),
            Epoch::new(epoch).unwrap(),
            audience.iter().map(|name| (*name).to_owned()).collect(),
            signatures,
        )
    }

    fn encoded(object: impl AsRef<[u8]>) -> String {
        format!("{GRANT_HANDLE_PREFIX}{}", encoding::encode(object))
    }

    fn valid() -> [GrantHandle; 5] {
        [
            handle("reports/7", 1_809_638_000_000_001, &[], 0),
            handle("reports/7", 42, &["files", "db"], 1),
            handle("reports/7", 42, &[], 2),
            handle("agents/\u{fc}ber \"b\" \\ \u{1f511}", 1, &["a?>~"], 3),
            handle("a", (1 << 53) - 1, &[], 1),
        ]
    }

    fn invalid() -> Vec<(&'static str, String)> {
        let session = format!(r#""session_id":"{OPEN_ID}.42.0","#);
        let object = format!(r#"{{{session}"scope":"a","epoch":42}}"#);
        let good = encoded(&object);
        good.parse::<GrantHandle>().unwrap();
        let with = |from: &str, to: &str| encoded(object.replace(from, to));
        let epoch = |value: &str| with(":42", &format!(":{value}"));
        let plus = |member: &str| with("}", &format!(",{member}}}"));
        let many: Vec<_> = (0..=AUDIENCES_MAX).map(|n| n.to_string()).collect();
        let not_utf8 = object.replace(r#""a""#, r#""?""#).into_bytes().into_iter();
        let not_utf8 = not_utf8.map(|byte| if byte == b'?' { 0xff } else { byte });
        vec![
            ("empty", String::new()),
            ("no prefix", encoding::encode(&object)),
            ("only the prefix", encoded("")),
            ("cut off", good[..good.len() - 8].to_owned()),
            ("padding", format!("{good}=")),
            ("not base64url", format!("{good}!")),
            ("a space inside", good.replace(':', ": ")),
            ("two handles", format!("{good}\n{good}")),
            ("not UTF-8", encoded(not_utf8.collect::<Vec<_>>())),
            ("not an object", encoded(format!("[{object}]"))),
            ("text after the object", encoded(format!("{object}x"))),
            ("unknown member", plus(&format!(r#""{OPEN_ID}":1"#))),
            ("duplicate member", plus(r#""epoch":43"#)),
            ("no session id", with(&session, "")),
            ("malformed session id", with(".42.0", ".42")),
            ("no scope", with(r#""scope":"a","#, "")),
            ("empty scope", with(r#""a""#, r#""""#)),
            ("scope with newline", with(r#""a""#, r#""a\nb""#)),
            ("no epoch", with(r#","epoch":42"#, "")),
            ("epoch zero", epoch("0")),
            ("epoch negative", epoch("-1")),
            ("epoch not whole", epoch("1.5")),
            ("epoch as text", epoch(r#""42""#)),
            ("epoch 2^53", epoch("9007199254740992")),
            ("audience as text", plus(r#""audience":"db""#)),
            ("audience null", plus(r#""audience":null"#)),
            ("audience of numbers", plus(r#""audience":[1]"#)),
            ("empty name in the audience", plus(r#""audience":[""]"#)),
            ("17 audiences", plus(&format!(r#""audience":{many:?}"#))),
            ("signatures negative", plus(r#""signatures":-1"#)),
            ("signatures as text", plus(r#""signatures":"2""#)),
        ]
    }

    #[test]
    fn a_handle_is_read_back_from_its_text_even_with_a_mark_and_white_space() {
        for handle in valid() {
            assert_eq!(handle.to_string().parse(), Ok(handle.clone()));
            assert_eq!(format!("\u{feff} {handle}\r\n").parse(), Ok(handle));
        }
    }

    #[test]
    fn a_malformed_handle_is_refused_and_no_message_shows_a_session_id() {
        for (why, text) in invalid() {
            let error = text.parse::<GrantHandle>().expect_err(why);
            assert!(!format!("{error} {error:?}").contains(OPEN_ID), "{why}");
        }
        assert!(!format!("{:?}", valid()).contains(OPEN_ID));
    }

    #[test]
    fn an_overlong_handle_is_refused() {
        let spaces = " ".repeat(GRANT_HANDLE_BYTES_MAX);
        let object = format!(r#"{{"session_id":"{OPEN_ID}.42.0","scope":"a","epoch":1{spaces}}}"#);
        let text = encoded(object);
        let too_long = GrantHandleError::TooLong { len: text.len() };
        assert_eq!(text.parse::<GrantHandle>(), Err(too_long));
    }

    #[test]
    fn golden_handles_are_what_this_code_writes_and_refuses() {
        let valid = valid().map(|handle| {
            json!({
                "handle": handle.to_string(),
                "session_id": handle.session_id().to_string(),
                "scope": handle.scope().as_str(),
                "epoch": handle.epoch().get(),
                "audience": handle.audience(),
                "signatures": handle.signatures(),
            })
        });
        let vector = |(why, handle)| json!({ "why": why, "handle": handle });
        let invalid: Vec<_> = invalid().into_iter().map(vector).collect();
        let document = format!("{:#}\n", json!({ "valid": valid, "invalid": invalid }));
        if !rewritten("handles.json", &document) {
            assert_eq!(HANDLES, document);
        }
    }
}
