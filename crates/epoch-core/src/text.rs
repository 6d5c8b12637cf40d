//! Text files as editors save them.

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
