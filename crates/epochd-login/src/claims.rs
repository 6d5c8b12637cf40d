//! Reading a token's claims, and quoting them in a message.

use std::borrow::Cow;

use serde_json::Value;

/// A claim by its top-level name, or by a JSON pointer (RFC 6901). A missing claim is null.
pub(crate) fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    match name.starts_with('/') {
        true => claims.pointer(name).unwrap_or(&Value::Null),
        false => &claims[name],
    }
}

/// A string, an integer or a boolean as text. Other numbers give `None`, because rounding could
/// make two of them look equal.
pub(crate) fn claim_text(value: &Value) -> Option<Cow<'_, str>> {
    let is_exact = value.is_boolean() || value.is_i64() || value.is_u64();
    value
        .as_str()
        .map(Cow::from)
        .or_else(|| is_exact.then(|| value.to_string().into()))
}

/// An untrusted value as JSON, cut to a length that suits a message.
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
