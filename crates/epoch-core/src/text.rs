//! Helpers for reading text input and for formatting errors.

use std::error::Error;
use std::fmt::{self, Write as _};

/// `bytes` without the UTF-8 byte-order mark that some editors put first.
#[must_use]
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// A one-line value read from a file or pasted: without byte-order mark and surrounding white space.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text).trim()
}

/// Returns `value`, which was parsed from `text`, only if it prints as `text` again. This refuses
/// other spellings: signs, leading zeros, upper-case digits and trailing input.
pub(crate) fn canonical<T: fmt::Display>(value: T, text: &str) -> Option<T> {
    (sized_text(text.len(), format_args!("{value}")) == text).then_some(value)
}

/// Like `format!`, but allocates only once for a text of up to `capacity` bytes.
pub(crate) fn sized_text(capacity: usize, parts: fmt::Arguments<'_>) -> String {
    let mut text = String::with_capacity(capacity);
    // Writing to a string cannot fail.
    let _ = text.write_fmt(parts);
    text
}

/// An error and its sources on one line. `Display` and JSON log lines show only the outermost
/// error.
#[must_use]
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("it cannot be read")]
    struct Outer(#[source] std::io::Error);

    #[test]
    fn an_error_is_followed_by_its_cause() {
        let error = Outer(std::io::Error::other("the disk is gone"));
        assert_eq!(error_chain(&error), "it cannot be read: the disk is gone");
    }
}
