//! A digest of a session's grants. A keepalive uses it to check that client and cluster agree on
//! them.

use std::fmt;
use std::str::FromStr;

use crate::encoding::sha256;
use crate::id::{Epoch, IdError};
use crate::name::Scope;
use crate::text::{canonical, sized_text};

/// The digest of a set of grants. Each grant is hashed with SHA-256: its scope, a zero byte, and
/// its epoch in decimal. The first 8 bytes of each hash, read as big-endian numbers, are summed
/// modulo 2^64. The text form has 16 lower-case hexadecimal digits. Because it is a sum, each
/// update takes constant time.
///
/// The digest detects accidental differences only. A client can forge a collision for its own
/// session, but gains nothing by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GrantsDigest(u64);

impl GrantsDigest {
    /// The digest after a grant is added.
    #[must_use]
    pub fn with(self, scope: &str, epoch: Epoch) -> Self {
        Self(self.0.wrapping_add(summand(scope, epoch)))
    }

    /// The digest after a grant is removed.
    #[must_use]
    pub fn without(self, scope: &str, epoch: Epoch) -> Self {
        Self(self.0.wrapping_sub(summand(scope, epoch)))
    }
}

fn summand(scope: &str, epoch: Epoch) -> u64 {
    // The capacity allows for the separator and an epoch of at most 16 digits.
    let digest = sha256(sized_text(
        scope.len() + 17,
        format_args!("{scope}\0{epoch}"),
    ));
    u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default())
}

impl<'a> FromIterator<(&'a Scope, Epoch)> for GrantsDigest {
    fn from_iter<I: IntoIterator<Item = (&'a Scope, Epoch)>>(grants: I) -> Self {
        let grants = grants.into_iter();
        grants.fold(Self::default(), |sum, (scope, epoch)| {
            sum.with(scope.as_str(), epoch)
        })
    }
}

impl fmt::Display for GrantsDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for GrantsDigest {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let sum = u64::from_str_radix(text, 16).ok();
        sum.and_then(|sum| canonical(Self(sum), text))
            .ok_or_else(|| IdError::malformed("grants", text, "16 lower-case hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(grants: &[(&str, u64)]) -> GrantsDigest {
        let add = |sum: GrantsDigest, &(scope, n)| sum.with(scope, Epoch::new(n).unwrap());
        grants.iter().fold(GrantsDigest::default(), add)
    }

    #[test]
    fn the_digest_has_its_documented_value_and_one_spelling() {
        // Another implementation computed this value: the first 8 bytes of the SHA-256 of "a\0"
        // followed by "1".
        assert_eq!("05a9c569a185ac60".parse(), Ok(digest(&[("a", 1)])));
        assert_eq!(digest(&[]).to_string(), "0000000000000000");
        for text in "|0|+000000000000000|000000000000000G|ABCDEF0123456789".split('|') {
            assert!(text.parse::<GrantsDigest>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_digest_depends_on_the_set_of_grants_alone() {
        let both = digest(&[("a", 1), ("b", 2)]);
        assert_eq!(both, digest(&[("b", 2), ("a", 1)]));
        assert_ne!(both, digest(&[("a", 2), ("b", 1)]));
        assert_eq!(both.without("a", Epoch::FIRST), digest(&[("b", 2)]));
    }
}
