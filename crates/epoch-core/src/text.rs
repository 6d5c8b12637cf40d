//! Helpers for reading text input and for formatting errors.

use std::borrow::Cow;
use std::error::Error;
use std::fmt::{self, Write as _};
use std::path::Path;

/// Reads `bytes` as UTF-8, or as UTF-16 if they begin with its byte-order mark, as the files of
/// Windows PowerShell do. The result has no byte-order mark.
///
/// # Errors
/// The bytes are not valid in that encoding.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => Ok(text),
        (_, encoding, true) => Err(NotText(encoding.name())),
    }
}

/// Like [`decode_text`], but replaces invalid bytes. This is for formats such as PEM, whose comments
/// may have any encoding, and whose parser refuses a replaced byte anywhere else.
#[must_use]
pub fn decode_text_lossy(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}

/// Bytes that are not valid in the encoding that they claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not valid {0} text; save it as UTF-8")]
pub struct NotText(&'static str);

/// Removes the byte-order mark and surrounding white space from a one-line value that was read from
/// a file or pasted.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    text.trim_prefix('\u{feff}').trim()
}

/// How the text of a [`GrantHandle`](crate::GrantHandle) begins.
pub(crate) const GRANT_HANDLE_PREFIX: &str = "epochd-grant:";

/// A file name without an extension can be taken for a token only if it has at least this many
/// characters.
const SECRET_CHARACTERS_MIN: usize = 32;

/// Formats the path of a file that could not be opened, for an error message. People sometimes pass
/// a token or a key where its file name is expected, so a path that looks like a secret is replaced
/// by a remark.
#[must_use]
pub fn path_unless_secret(path: &Path) -> Cow<'_, str> {
    let text = path.to_string_lossy();
    match looks_secret(&text) {
        true => "<hidden: this looks like a secret, not like a file's name>".into(),
        false => text,
    }
}

/// Whether `text` looks like a PEM key, a root key, an `Authorization` header, a token, a ticket
/// or a grant's handle. A folder may precede the secret, because callers make relative paths
/// absolute.
#[must_use]
pub fn looks_secret(text: &str) -> bool {
    let name = text.rsplit('/').next().unwrap_or(text).trim();
    // A JWT has dots too, but its last part is far longer than an extension.
    let has_extension = name.rsplit_once('.').is_some_and(|(_, end)| end.len() <= 8);
    let is_encoded = |byte: u8| byte.is_ascii_alphanumeric() || b"._-+=".contains(&byte);
    let is_word =
        |part: &str| part.len() <= 16 && part.bytes().all(|byte| byte.is_ascii_lowercase());
    let is_file_name = has_extension || name.split(['-', '_']).all(is_word);
    let is_token =
        name.len() >= SECRET_CHARACTERS_MIN && !is_file_name && name.bytes().all(is_encoded);
    let marks = [
        "-----BEGIN",
        "private_key\"",
        "Bearer ",
        "Authorization:",
        GRANT_HANDLE_PREFIX,
    ];
    is_token || marks.iter().any(|mark| text.contains(mark))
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

/// Formats an error and its sources on one line. Without this, `Display` and JSON log lines show
/// only the outermost error.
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
    fn a_file_with_any_byte_order_mark_reads_like_a_clean_one() {
        let text = "to\u{e9}k\u{1f511}en\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let files: [Vec<u8>; 4] = [
            text.into(),
            marked.as_str().into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for file in files {
            assert_eq!(decode_text(&file).unwrap(), text, "{file:?}");
            assert_eq!(decode_text_lossy(&file), text, "{file:?}");
        }
        assert_eq!(decode_text(b"").unwrap(), "");
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_encoding_or_else_replaced() {
        for (file, encoding, lossy) in [
            (&b"caf\xe9"[..], "UTF-8", "caf\u{fffd}"),
            (b"\xff\xfea\0\n", "UTF-16LE", "a\u{fffd}"),
            (b"\xfe\xff\0a\xd8\0", "UTF-16BE", "a\u{fffd}"),
        ] {
            assert_eq!(decode_text(file), Err(NotText(encoding)));
            assert_eq!(decode_text_lossy(file), lossy);
        }
    }

    #[test]
    fn an_error_is_followed_by_its_cause() {
        let error = Outer(std::io::Error::other("the disk is gone"));
        assert_eq!(error_chain(&error), "it cannot be read: the disk is gone");
    }

    #[test]
    fn a_secret_in_place_of_a_path_is_hidden_and_a_mistyped_path_is_shown() {
        for secret in [
            "epochd_K8KACzMW4Akgn_11fasZzPCuhLx66QZU4egXEtJw9lM\n",
            "/etc/gateway/epochd_K8KACzMW4Akgn_11fasZzPCuhLx66QZU4egXEtJw9lM",
            "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2lnbmF0dXJlLXNpZ25hdHVyZQ",
            "-----BEGIN PRIVATE KEY-----\nMC4C/AQA\n-----END PRIVATE KEY-----",
            r#"{"format":1,"private_key":"abc"}"#,
            "Authorization: Basic YTpi",
            "epochd-grant:eyJzZXNzaW9uX2lkIjoi",
        ] {
            let shown = path_unless_secret(Path::new(secret));
            assert!(shown.starts_with("<hidden"), "{shown}");
        }
        for path in [
            "token",
            "private_key.pem",
            "/run/secrets/epochd-worker-token-for-nightly-reports",
            "/var/run/secrets/kubernetes.io/serviceaccount/token",
            "the-nightly-report-workers-credentials.token",
        ] {
            assert_eq!(path_unless_secret(Path::new(path)), path);
        }
    }
}
