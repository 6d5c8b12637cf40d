//! The running hash of the state, by which nodes compare their states in constant time.

use std::fmt;
use std::hash::Hasher as _;

use epoch_core::{ClusterId, Principal};
use siphasher::sip128::{Hasher128 as _, SipHasher24};

use crate::{SessionKey, State};

/// The hash of a whole state.
///
/// Each row has a hash: SipHash-2-4 with 128 bits of output, keyed by the cluster id, over the bytes
/// that the row's `hash` function lists. These are added modulo 2^128, so a change costs two hashes
/// and the order of changes does not matter. The state hash covers the tag 5, that sum, the
/// incarnation, the group and the replicated time.
///
/// Nodes of different versions compare it, so hashed bytes never change; a later
/// [`Format`](crate::Format) may only add some. The key is public and a sum of hashes can be forged:
/// the hash detects faults, not attacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateHash([u8; 16]);

impl StateHash {
    /// The hash with these bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The hash's bytes.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StateHash({self})")
    }
}

impl State {
    /// Returns, in constant time, a hash of everything that `==` compares.
    #[must_use]
    pub fn hash(&self) -> StateHash {
        let hash = RowHasher::digest(self.cluster_id, |hasher| {
            hasher.bytes(&[5]).bytes(&self.rows.sum().to_le_bytes());
            hasher.bytes(self.incarnation.0.as_bytes());
            hasher.u32(self.group).u64(self.now_ms);
        });
        StateHash(hash.to_le_bytes())
    }
}

/// Hashes the canonical bytes of a row. Numbers are little-endian.
pub(crate) struct RowHasher(SipHasher24);

impl RowHasher {
    pub(crate) fn digest(cluster_id: ClusterId, feed: impl FnOnce(&mut Self)) -> u128 {
        let mut hasher = Self(SipHasher24::new_with_key(cluster_id.0.as_bytes()));
        feed(&mut hasher);
        hasher.0.finish128().into()
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.write(bytes);
        self
    }

    pub(crate) fn flag(&mut self, flag: bool) -> &mut Self {
        self.0.write_u8(flag.into());
        self
    }

    pub(crate) fn u32(&mut self, number: u32) -> &mut Self {
        self.0.write_u32(number.to_le());
        self
    }

    pub(crate) fn u64(&mut self, number: u64) -> &mut Self {
        self.0.write_u64(number.to_le());
        self
    }

    /// Hashes a length as a u32. All lengths are bounded far below its maximum.
    pub(crate) fn length(&mut self, length: usize) -> &mut Self {
        self.u32(u32::try_from(length).unwrap_or(u32::MAX))
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.length(text.len()).bytes(text.as_bytes())
    }

    /// Hashes a principal, and `None` as the empty text.
    pub(crate) fn principal(&mut self, principal: Option<&Principal>) -> &mut Self {
        self.text(principal.map_or("", Principal::as_str))
    }

    pub(crate) fn session(&mut self, key: SessionKey) -> &mut Self {
        self.u64(key.index).u32(key.offset)
    }
}
