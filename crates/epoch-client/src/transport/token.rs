//! The bearer token that identifies a client.

use std::path::{self, Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::{fmt, fs, io};

use tonic::codegen::http::HeaderValue;

use crate::sync::lock;

/// A bearer token. It is sent with every call, and never printed.
#[derive(Clone)]
pub struct Token(TokenSource);

#[derive(Clone)]
enum TokenSource {
    Text(HeaderValue),
    File(Arc<TokenFile>),
}

/// The file is read for every call, so a token can be rotated while sessions are open.
struct TokenFile {
    path: PathBuf,
    /// The last valid content, used while the file is unreadable or half written.
    last: Mutex<HeaderValue>,
}

/// Why a text is not a token. The message does not repeat the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a token is 1 to 8,192 printable ASCII characters without spaces")]
pub struct TokenError;

/// Why a file gives no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    /// The file cannot be read.
    #[error("it cannot be read")]
    Io(#[from] io::Error),
    /// The file's content is not a token.
    #[error(transparent)]
    Malformed(#[from] TokenError),
}

/// The longest token, in bytes.
const TOKEN_BYTES_MAX: usize = 8_192;
/// The most that is read of a token file: the longest token, with room for white space, in UTF-16.
const FILE_BYTES_MAX: u64 = 32_768;

impl Token {
    /// Reads a token from a file, ignoring white space around it. Each call reads the file again,
    /// so a replaced token takes effect at once.
    ///
    /// # Errors
    /// The file cannot be read, or holds no token.
    pub fn from_file(path: impl Into<PathBuf>) -> Result<Self, TokenFileError> {
        let path = path.into();
        let first = read(&path)?;
        // Read a pipe only once: it has been read to its end, and opening it again could block.
        if !path.is_file() {
            return Ok(Self(TokenSource::Text(first)));
        }
        // Make the path absolute, because the process may change its directory.
        let path = path::absolute(path)?;
        let last = Mutex::new(first);
        Ok(Self(TokenSource::File(Arc::new(TokenFile { path, last }))))
    }

    /// The value of `authorization` for a call that is sent now.
    pub(super) fn header(&self) -> HeaderValue {
        let file = match &self.0 {
            TokenSource::Text(value) => return value.clone(),
            TokenSource::File(file) => file,
        };
        let mut last = lock(&file.last);
        if let Ok(value) = read(&file.path) {
            *last = value;
        }
        last.clone()
    }
}

fn read(path: &Path) -> Result<HeaderValue, TokenFileError> {
    let mut bytes = Vec::new();
    let file = fs::File::open(path)?;
    io::Read::read_to_end(&mut io::Read::take(file, FILE_BYTES_MAX), &mut bytes)?;
    let text = epoch_core::decode_text(&bytes);
    let text = text.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(header(text.trim())?)
}

fn header(text: &str) -> Result<HeaderValue, TokenError> {
    if text.is_empty()
        || text.len() > TOKEN_BYTES_MAX
        || !text.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(TokenError);
    }
    let value = format!("Bearer {text}").parse();
    let mut value: HeaderValue = value.map_err(|_not_ascii| TokenError)?;
    // This keeps the token out of HTTP/2's header tables, and out of what libraries print.
    value.set_sensitive(true);
    Ok(value)
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        header(text).map(TokenSource::Text).map(Self)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_sent_and_never_printed() {
        let token: Token = "s3cret".parse().unwrap();
        assert!(!format!("{token:?}").contains("s3cret"));
        assert_eq!(token.header(), "Bearer s3cret");
        assert!(!format!("{:?}", token.header()).contains("s3cret"));
    }

    #[test]
    fn a_token_replaced_in_its_file_is_sent_from_then_on() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(Token::from_file(file.path()).is_err(), "an empty file");
        fs::write(file.path(), "first\n").unwrap();
        let token = Token::from_file(file.path()).unwrap();
        let sent = || token.header();
        assert_eq!(sent(), "Bearer first");
        fs::write(file.path(), "second\n").unwrap();
        assert_eq!(sent(), "Bearer second");
        fs::write(file.path(), "").unwrap();
        assert_eq!(sent(), "Bearer second", "while it is being written");
        drop(file);
        assert_eq!(sent(), "Bearer second");
    }

    #[test]
    fn a_token_file_in_utf16_is_read_and_a_damaged_one_is_refused_by_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"\xff\xfea\0b\0\r\0\n\0").unwrap();
        assert_eq!(Token::from_file(file.path()).unwrap().header(), "Bearer ab");
        fs::write(file.path(), b"\xff\xfea\0b").unwrap();
        let refused = epoch_core::error_chain(&Token::from_file(file.path()).unwrap_err());
        assert!(
            refused.contains("UTF-16LE text; save it as UTF-8"),
            "{refused}"
        );
    }

    #[test]
    fn text_that_cannot_be_a_header_is_not_a_token() {
        for text in ["", "a b", "a\n", "é", &"x".repeat(8_193)] {
            assert!(text.parse::<Token>().is_err(), "{text:?}");
        }
    }
}
