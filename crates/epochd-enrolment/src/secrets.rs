//! Random bytes, and bearer tokens.

use aws_lc_rs::{digest, rand};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// The prefix of every token. It makes a leaked token recognisable.
const TOKEN_PREFIX: &str = "epochd_";

/// The system's random generator has failed.
#[derive(Debug, thiserror::Error)]
#[error("the system gave no random bytes")]
pub struct NoRandomness;

/// Random bytes that are secure enough for a key.
pub fn random<const N: usize>() -> Result<[u8; N], NoRandomness> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).map_err(|_unspecified| NoRandomness)?;
    Ok(bytes)
}

/// 256 random bits, in base64url.
pub fn random_text() -> Result<String, NoRandomness> {
    Ok(URL_SAFE_NO_PAD.encode(random::<32>()?))
}

/// A new bearer token.
pub fn new_token() -> Result<String, NoRandomness> {
    Ok(TOKEN_PREFIX.to_owned() + &random_text()?)
}

/// Returns the SHA-256 of a text, in base64url. That is all that a cluster learns of a token.
pub fn hash_of(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_random_and_known_by_the_hash_of_its_whole_text() {
        let token = new_token().unwrap();
        assert_ne!(token, new_token().unwrap());
        let random = token.strip_prefix(TOKEN_PREFIX).unwrap();
        assert_eq!(URL_SAFE_NO_PAD.decode(random).unwrap().len(), 32);
        // This value is the output of `printf epochd_abc | sha256sum`, converted to base64url.
        let known = "bXTo4ErGH5iE71xQrHQS61Nn0I9KUmyvYIUA8YNayAM";
        assert_eq!(hash_of("epochd_abc"), known);
    }
}
