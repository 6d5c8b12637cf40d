//! The bearer token that identifies a client.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::{fmt, fs, io};

use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::sync::lock;

/// A bearer token. It is sent with every call, and never printed.
#[derive(Clone)]
pub struct Token(TokenSource);

#[derive(Clone)]
enum TokenSource {
    Text(MetadataValue<Ascii>),
    File(Arc<TokenFile>),
}

/// The file is read for every call, so a token can be rotated while sessions are open.
struct TokenFile {
    path: PathBuf,
    /// The last valid content, used while the file is unreadable or half written.
    last: Mutex<MetadataValue<Ascii>>,
}

/// Why a text is not a token. The message does not repeat the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a token is 1 to 4,096 printable ASCII characters without spaces")]
pub struct TokenError;

/// Why a file gives no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    /// It cannot be read.
    #[error("it cannot be read")]
    Io(#[from] io::Error),
    /// Its content is not a token.
    #[error(transparent)]
    Malformed(#[from] TokenError),
}

/// The longest token, in bytes.
const TOKEN_BYTES_MAX: usize = 4_096;
/// The most that is read of a token file: the longest token, with room for white space.
const FILE_BYTES_MAX: u64 = 8_192;

impl Token {
    /// Reads a token from a file, ignoring white space around it. Each call reads the file again,
    /// so a replaced token takes effect at once.
    ///
    /// # Errors
    /// The file cannot be read, or holds no token.
    pub fn from_file(path: impl Into<PathBuf>) -> Result<Self, TokenFileError> {
        let path = path.into();
        let last = Mutex::new(read(&path)?);
        Ok(Self(TokenSource::File(Arc::new(TokenFile { path, last }))))
    }

    fn value(&self) -> MetadataValue<Ascii> {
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

fn read(path: &Path) -> Result<MetadataValue<Ascii>, TokenFileError> {
    let mut text = String::new();
    let file = fs::File::open(path)?;
    // `InvalidData` means that the content is not UTF-8.
    let read = io::Read::read_to_string(&mut io::Read::take(file, FILE_BYTES_MAX), &mut text);
    match read {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(TokenError.into()),
        Err(error) => Err(error.into()),
        Ok(_bytes) => Ok(header(epoch_core::trimmed(&text))?),
    }
}

fn header(text: &str) -> Result<MetadataValue<Ascii>, TokenError> {
    if text.is_empty()
        || text.len() > TOKEN_BYTES_MAX
        || !text.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(TokenError);
    }
    let value = format!("Bearer {text}").parse();
    let mut value: MetadataValue<Ascii> = value.map_err(|_not_ascii| TokenError)?;
    // Kept out of HTTP/2's header tables, and of what libraries print.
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

/// Adds the token, if there is one, to every call.
#[derive(Debug, Clone)]
pub(crate) struct BearerInterceptor(pub(crate) Option<Token>);

impl Interceptor for BearerInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            let value = token.value();
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_sent_and_never_printed() {
        let token: Token = "s3cret".parse().unwrap();
        assert!(!format!("{token:?}").contains("s3cret"));
        let mut bearer = BearerInterceptor(Some(token));
        let request = bearer.call(Request::new(())).unwrap();
        let sent = request.metadata().get("authorization").unwrap();
        assert_eq!(sent, "Bearer s3cret");
        assert!(!format!("{request:?}").contains("s3cret"));
    }

    #[test]
    fn a_token_replaced_in_its_file_is_sent_from_then_on() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(Token::from_file(file.path()).is_err(), "an empty file");
        fs::write(file.path(), "first\n").unwrap();
        let mut bearer = BearerInterceptor(Some(Token::from_file(file.path()).unwrap()));
        let mut sent = || {
            let request = bearer.call(Request::new(())).unwrap();
            let sent = request.metadata().get("authorization").cloned();
            sent.unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(sent(), "Bearer first");
        fs::write(file.path(), "second\n").unwrap();
        assert_eq!(sent(), "Bearer second");
        fs::write(file.path(), "").unwrap();
        assert_eq!(sent(), "Bearer second", "while it is being written");
        drop(file);
        assert_eq!(sent(), "Bearer second");
    }

    #[test]
    fn text_that_cannot_be_a_header_is_not_a_token() {
        for text in ["", "a b", "a\n", "é", &"x".repeat(4_097)] {
            assert!(text.parse::<Token>().is_err(), "{text:?}");
        }
    }
}
