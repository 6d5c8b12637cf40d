//! Reads the fields of a JSON object. An error message shows the whole object.

use anyhow::{Context as _, Result};
use serde_json::Value;

/// The text in a field of a JSON object.
pub fn text<'a>(document: &'a Value, field: &str) -> Result<&'a str> {
    let text = document[field].as_str();
    text.with_context(|| format!("no text {field:?} in {document}"))
}

/// The whole number in a field of a JSON object.
pub fn number(document: &Value, field: &str) -> Result<u64> {
    let number = document[field].as_u64();
    number.with_context(|| format!("no number {field:?} in {document}"))
}

/// The array in a field of a JSON object.
pub fn array<'a>(document: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    let array = document[field].as_array();
    array.with_context(|| format!("no array {field:?} in {document}"))
}
