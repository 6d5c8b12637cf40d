//! Strict readers for the members of signed JSON objects: exact types and spellings, no rounding.

use std::fmt::Display;
use std::str::FromStr;

use serde_json::Value;

use crate::encoding::{BYTES32_FORM, decode32};
use crate::id::{ClusterId, EPOCH_EXCLUSIVE_MAX};
use crate::json::{self, JsonObject};
use crate::text::canonical;

/// Why a member of a signed object cannot be read. The messages call every member a claim.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// A required member is missing.
    #[error("the claim {claim} is missing")]
    Missing {
        /// The member's dotted path.
        claim: &'static str,
    },
    /// A member has the wrong type or format.
    #[error("the claim {claim} is not {expected}")]
    Malformed {
        /// The member's dotted path.
        claim: &'static str,
        /// The form expected.
        expected: &'static str,
    },
    /// The object has a member that this version does not know.
    #[error("{object} has the unknown member {name:?}; use a version that knows it")]
    Unknown {
        /// The object that has the member.
        object: &'static str,
        /// The member's name, cut to 64 characters.
        name: String,
    },
}

/// Refuses an object that has a member which is not in `allowed`.
pub(crate) fn only_members(
    map: &JsonObject,
    object: &'static str,
    allowed: &[&str],
) -> Result<(), FieldError> {
    let unknown = json::unknown_member(map, allowed);
    unknown.map_or(Ok(()), |name| Err(FieldError::Unknown { object, name }))
}

/// Looks up the part of `claim` after its last dot. The whole path appears in errors.
pub(crate) fn value<'a>(map: &'a JsonObject, claim: &'static str) -> Result<&'a Value, FieldError> {
    let key = claim.rsplit('.').next().unwrap_or(claim);
    map.get(key).ok_or(FieldError::Missing { claim })
}

/// The error for a member that is not of the `expected` form.
pub(crate) fn malformed(claim: &'static str, expected: &'static str) -> FieldError {
    FieldError::Malformed { claim, expected }
}

pub(crate) fn text<'a>(map: &'a JsonObject, claim: &'static str) -> Result<&'a str, FieldError> {
    value(map, claim)?.as_str().ok_or(malformed(claim, "text"))
}

pub(crate) fn object<'a>(
    map: &'a JsonObject,
    claim: &'static str,
) -> Result<&'a JsonObject, FieldError> {
    let object = value(map, claim)?.as_object();
    object.ok_or(malformed(claim, "an object"))
}

/// Reads an integer from 0 to 2^53 - 1. `1.0`, `1e3` and `"1"` are refused.
pub(crate) fn number(map: &JsonObject, claim: &'static str) -> Result<u64, FieldError> {
    let number = value(map, claim)?.as_u64();
    let number = number.filter(|number| *number < EPOCH_EXCLUSIVE_MAX);
    number.ok_or(malformed(claim, "an integer from 0 to 2^53 - 1"))
}

pub(crate) fn number32(map: &JsonObject, claim: &'static str) -> Result<u32, FieldError> {
    let number = value(map, claim)?.as_u64();
    let number = number.and_then(|number| number.try_into().ok());
    number.ok_or(malformed(claim, "an integer from 0 to 2^32 - 1"))
}

/// Reads a 32-byte member: a key, a coordinate or a digest.
pub(crate) fn bytes32(map: &JsonObject, claim: &'static str) -> Result<[u8; 32], FieldError> {
    decode32(text(map, claim)?).ok_or(malformed(claim, BYTES32_FORM))
}

/// Reads a UUID member: an incarnation or a cluster id.
pub(crate) fn uuid<T>(map: &JsonObject, claim: &'static str) -> Result<T, FieldError>
where
    T: FromStr + Display,
{
    parse_canonical(text(map, claim)?).ok_or(malformed(claim, "a hyphenated lower-case UUID"))
}

/// The cluster that `iss` names.
pub(crate) fn cluster(map: &JsonObject) -> Result<ClusterId, FieldError> {
    let id = text(map, "iss")?.strip_prefix("epochd:");
    id.and_then(parse_canonical)
        .ok_or(malformed("iss", "epochd:<cluster id>"))
}

fn parse_canonical<T: FromStr + Display>(text: &str) -> Option<T> {
    canonical(text.parse().ok()?, text)
}
