//! An object's name. An error can hold a key, so the constructors that fail with one are in `parse`.

mod parse;

use serde::{Deserialize, Serialize};

/// An object's name within its scope: 1 to 1,024 bytes without control characters. It is stored only
/// inside the pointer, and never becomes a path in the store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Key(String);

impl Key {
    /// Wraps any text without validation, as a bound for range lookups.
    pub(super) fn bound(text: &str) -> Self {
        Self(text.to_owned())
    }

    /// The key as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns the prefix of the keys of a folder's files. The prefix is either empty or ends with a
/// slash.
pub(super) fn folder_prefix(given: &str) -> String {
    match given.is_empty() || given.ends_with('/') {
        true => given.to_owned(),
        false => format!("{given}/"),
    }
}

/// Whether `text` is a relative path with no empty part, no `.` and no `..`. Such a path cannot
/// lead out of a folder, and no two such paths name the same file.
pub(super) fn is_relative_path(text: &str) -> bool {
    text.split('/').all(|part| !matches!(part, "" | "." | ".."))
}
