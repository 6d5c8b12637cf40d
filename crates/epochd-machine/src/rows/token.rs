//! Tokens: secrets that identify a principal. Only their hashes are stored.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use epoch_core::Principal;

use crate::map::{Direct, MapKey, OrdMap};
use crate::{
    LoadError, Loader, RowHasher, RowKind, State, Stored, TableIndex, keyed_row, stored_struct,
    stored_value,
};

/// The maximum number of tokens.
pub const TOKENS_MAX: usize = if cfg!(test) { 40 } else { 10_000 };
/// The maximum number of tokens of one principal.
pub const TOKENS_OF_ONE_MAX: usize = 16;
/// Longest label, in bytes.
pub const LABEL_BYTES_MAX: usize = 64;

/// The SHA-256 of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenHash(pub [u8; 32]);

/// A token's name, unique within its principal: 1 to 64 of `A-Z`, `a-z`, `0-9`, `.`, `_`
/// and `-`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenLabel(Arc<str>);

/// Why a label was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a token's label must have 1 to {LABEL_BYTES_MAX} of A-Z, a-z, 0-9, '.', '_' and '-'")]
pub struct LabelError;

impl TokenLabel {
    /// Checks length and characters.
    ///
    /// # Errors
    /// Fails if the label is empty, longer than 64 bytes, or has any other character.
    pub fn parse(text: &str) -> Result<Self, LabelError> {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        if (1..=LABEL_BYTES_MAX).contains(&text.len()) && text.bytes().all(fits) {
            Ok(Self(text.into()))
        } else {
            Err(LabelError)
        }
    }

    /// The label as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for TokenLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl fmt::Display for TokenLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A token of a principal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The hash of the secret.
    pub hash: TokenHash,
    /// The token's owner.
    pub principal: Principal,
    /// The token's name.
    pub label: TokenLabel,
    /// Replicated time when the token was added, in milliseconds since 1970.
    pub created_ms: u64,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: Option<NonZeroU64>,
}

stored_value!(TokenHash as Vec<u8>, |hash| hash.0.to_vec(), |bytes| {
    Stored::parse_stored(bytes).map(Self)
});
stored_value!(
    TokenLabel as String,
    |label| label.as_str().into(),
    |text| Self::parse(&text)
);
stored_struct!(Token as TokenRow { hash, principal, label, created_ms, expires_ms });

impl Token {
    /// Whether the token has expired at `now_ms`, in milliseconds since 1970.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|at_ms| at_ms.get() <= now_ms)
    }
}

impl MapKey for TokenHash {
    type Search = Direct;
}

impl RowKind for Token {
    keyed_row!(TokenRow, |row| -> TokenHash { row.hash });
    type Index = TokenIndex;
    const SURVIVES_RESTORE: bool = true;

    fn key_bytes(hash: &TokenHash) -> Vec<u8> {
        [&[6, 2][..], &hash.0].concat()
    }

    fn hash(&self, hash: &TokenHash, hasher: &mut RowHasher) {
        hasher.bytes(&[4, 2]).bytes(&hash.0);
        hasher
            .text(self.principal.as_str())
            .text(self.label.as_str());
        hasher.u64(self.created_ms).u64(self.expires_ms.store());
    }

    fn load(self, hash: TokenHash, loader: &mut Loader) -> Result<(), LoadError> {
        let state = &mut loader.state;
        if state.labelled(&self.principal, &self.label).is_some() {
            return Err(LoadError::duplicate(&self.label));
        }
        LoadError::unless(state.has_room_for_token(&self.principal), "too many tokens")?;
        state.rows.tokens.put_new(hash, self)
    }
}

/// Tokens by principal and label. The label is `None` only in a range's bound.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TokenIndex(OrdMap<(Principal, Option<TokenLabel>), TokenHash>);

impl TableIndex<Token> for TokenIndex {
    fn add(&mut self, hash: &TokenHash, token: &Token) {
        self.0
            .insert((token.principal.clone(), Some(token.label.clone())), *hash);
    }

    fn remove(&mut self, _hash: &TokenHash, token: &Token) {
        self.0
            .remove(&(token.principal.clone(), Some(token.label.clone())));
    }
}

impl State {
    /// The tokens of a principal, by label.
    pub fn tokens(&self, principal: &Principal) -> impl Iterator<Item = &Token> {
        let from = self
            .rows
            .tokens
            .index
            .0
            .iter_from(move |(owner, _)| owner >= principal);
        let own = from.take_while(move |((owner, _), _)| owner == principal);
        own.filter_map(|(_, hash)| self.rows.tokens.get(hash))
    }

    /// All tokens, by principal and label.
    pub fn all_tokens(&self) -> impl Iterator<Item = &Token> {
        let hashes = self.rows.tokens.index.0.values();
        hashes.filter_map(|hash| self.rows.tokens.get(hash))
    }

    pub(crate) fn labelled(&self, principal: &Principal, label: &TokenLabel) -> Option<&Token> {
        self.tokens(principal).find(|token| token.label == *label)
    }

    pub(crate) fn has_room_for_token(&self, principal: &Principal) -> bool {
        self.rows.tokens.len() < TOKENS_MAX && self.tokens(principal).count() < TOKENS_OF_ONE_MAX
    }

    /// Returns the token with this hash, even if it has expired.
    #[must_use]
    pub fn token(&self, hash: &TokenHash) -> Option<&Token> {
        self.rows.tokens.get(hash)
    }

    /// Returns the owner of a token that is valid at a time, in milliseconds since 1970.
    #[must_use]
    pub fn principal_of_token(&self, hash: &TokenHash, now_ms: u64) -> Option<&Principal> {
        let token = self.rows.tokens.get(hash)?;
        (!token.has_expired(now_ms)).then_some(&token.principal)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{NOW_MS, assert_row, principal};

    pub(crate) fn sample() -> AnyRow {
        let token = Token {
            hash: TokenHash([9; 32]),
            principal: principal("agent"),
            label: TokenLabel::parse("ci-1").unwrap(),
            created_ms: NOW_MS,
            expires_ms: NonZeroU64::new(1_900_000_000_000),
        };
        AnyRow::Token(token.hash, token)
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_row(
            &sample(),
            "3a3d0a20090909090909090909090909090909090909090909090909090909090909090912056167\
             656e741a0463692d312080a0f1c2b1342880f0cc86a637",
            "06020909090909090909090909090909090909090909090909090909090909090909",
            "2d0da144fa5a14221ba9a3726e9bd543",
        );
    }
}
