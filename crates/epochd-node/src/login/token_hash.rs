//! Bearer tokens. A node stores and forwards only their SHA-256.

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epochd_machine::TokenHash;

/// The SHA-256 of a token's text.
pub fn hash_of_token(token: &str) -> TokenHash {
    let digest = digest::digest(&digest::SHA256, token.as_bytes());
    let mut hash = [0; 32];
    hash.copy_from_slice(digest.as_ref());
    TokenHash(hash)
}

/// Encodes a hash in base64url without padding.
pub fn encode_hash(hash: &TokenHash) -> String {
    URL_SAFE_NO_PAD.encode(hash.0)
}

/// Decodes a hash. Returns `None` unless the text is 32 bytes in base64url without padding.
pub fn decode_hash(text: impl AsRef<[u8]>) -> Option<TokenHash> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    bytes.try_into().ok().map(TokenHash)
}
