//! Reading a token's claims, and quoting them in a message.

use std::borrow::Cow;

use serde_json::Value;

/// Looks up a claim by its top-level name, or by a JSON pointer (RFC 6901). Returns null for a missing
/// claim.
pub(crate) fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    match name.starts_with('/') {
        true => claims.pointer(name).unwrap_or(&Value::Null),
        false => &claims[name],
    }
}

/// Converts a string, an integer or a boolean to text. Other numbers give `None`, because rounding
/// could make two of them look equal.
pub(crate) fn claim_text(value: &Value) -> Option<Cow<'_, str>> {
    let is_exact = value.is_boolean() || value.is_i64() || value.is_u64();
    value
        .as_str()
        .map(Cow::from)
        .or_else(|| is_exact.then(|| value.to_string().into()))
}

/// Formats an untrusted value as JSON, and cuts it to a length that suits a message.
pub(crate) fn shown(value: &Value) -> String {
    const BYTES_MAX: usize = 260;
    if value.is_null() {
        return "missing".to_owned();
    }
    let mut text = value.to_string();
    if text.len() > BYTES_MAX {
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        text.push('…');
    }
    text
}
