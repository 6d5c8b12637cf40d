//! Reads the JSON that the guard's SQL functions return.

use serde_json::Value;

/// Returns the members of a JSON array. For any other JSON value, the iterator is empty.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Formats a JSON value as a table's cell.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
