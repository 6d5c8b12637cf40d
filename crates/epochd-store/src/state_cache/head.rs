//! The state cache's head: its base, its chunks, and the state that they yield.

use std::io::Read;
use std::ops::Range;

use epochd_machine::{LoadError, State, StateHeader};

use super::bounds::HEAD_BYTES_MAX;
use super::chain::{Base, Chain, StoredChain};
use super::error::TableError;
use crate::snapshot::header::{begin, put_meta, read_array, read_begin, read_meta};
use crate::snapshot::{DamageKind, SnapshotMeta};

const MAGIC: [u8; 8] = *b"EPOCHCKP";
/// The length of the last two fields: the first chunk, and how many there are.
const CHUNKS_BYTES: usize = 16;

/// The decoded head.
#[derive(Clone, Debug)]
pub(super) struct StateCacheHead {
    pub(super) base: Option<Base>,
    pub(super) meta: SnapshotMeta,
    pub(super) state: StateHeader,
    /// The numbers of the chunks.
    pub(super) chunks: Range<u64>,
}

/// A stored head without its chunk numbers, which are known only once the chunks are written.
#[derive(Clone, Debug)]
pub(super) struct HeadBytes(Vec<u8>);

impl HeadBytes {
    /// Encodes a head. Returns `None` if it is too long.
    pub(super) fn new(base: Option<Base>, meta: &SnapshotMeta, state: &State) -> Option<Self> {
        let mut bytes = begin(MAGIC, state.format());
        bytes.push(u8::from(base.is_some()));
        let Base { index, term } = base.unwrap_or_default();
        bytes.extend_from_slice(&index.to_le_bytes());
        bytes.extend_from_slice(&term.to_le_bytes());
        put_meta(&mut bytes, meta)?;
        bytes.extend(StateHeader::encode(state));
        (bytes.len() + CHUNKS_BYTES <= HEAD_BYTES_MAX).then_some(Self(bytes))
    }

    pub(super) fn with_chunks(&self, chunks: &Range<u64>) -> Vec<u8> {
        let mut bytes = self.0.clone();
        bytes.extend_from_slice(&chunks.start.to_le_bytes());
        bytes.extend_from_slice(&(chunks.end.saturating_sub(chunks.start)).to_le_bytes());
        bytes
    }
}

impl StateCacheHead {
    pub(super) fn stored_chain(&self) -> StoredChain {
        let (base, index) = (self.base, self.meta.index);
        StoredChain {
            chain: Chain { base, index },
            chunks: self.chunks.clone(),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, TableError> {
        let damaged = |kind: DamageKind| TableError::Head(Box::new(kind));
        let chunks_at = bytes.len().saturating_sub(CHUNKS_BYTES);
        let (mut bytes, mut chunks) = bytes.split_at(chunks_at);
        let first = read_u64(&mut chunks).map_err(damaged)?;
        let count = read_u64(&mut chunks).map_err(damaged)?;
        let end = first.checked_add(count).ok_or(TableError::ChunkNumbers)?;

        let format = read_begin(MAGIC, &mut bytes).map_err(damaged)?;
        let [has_base] = read_array(&mut bytes).map_err(damaged)?;
        let base = Base {
            index: read_u64(&mut bytes).map_err(damaged)?,
            term: read_u64(&mut bytes).map_err(damaged)?,
        };
        let base = match has_base {
            0 if base == Base::default() => None,
            1 => Some(base),
            _ => return Err(TableError::MalformedBase),
        };
        let meta = read_meta(&mut bytes).map_err(damaged)?;
        let state = StateHeader::decode(bytes, format).map_err(LoadError::from)?;
        Ok(Self {
            base,
            meta,
            state,
            chunks: first..end,
        })
    }
}

fn read_u64(reader: &mut impl Read) -> Result<u64, DamageKind> {
    read_array(reader).map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::random_state;

    fn stored(base: Option<Base>) -> Vec<u8> {
        let meta = SnapshotMeta {
            index: 9,
            term: 2,
            opaque: Bytes::from_static(b"membership"),
        };
        let head = HeadBytes::new(base, &meta, &random_state(1, 50)).unwrap();
        head.with_chunks(&(3..8))
    }

    #[test]
    fn a_head_is_read_back() {
        for base in [None, Some(Base { index: 4, term: 1 })] {
            let head = StateCacheHead::decode(&stored(base)).unwrap();
            assert_eq!((head.base, head.meta.index, head.meta.term), (base, 9, 2));
            assert_eq!(head.meta.opaque, Bytes::from_static(b"membership"));
            assert_eq!(head.state.empty.now_ms(), random_state(1, 50).now_ms());
            assert_eq!(head.chunks, 3..8);
        }
    }

    #[test]
    fn a_malformed_head_is_refused() {
        let good = stored(None);
        for end in 0..good.len() {
            StateCacheHead::decode(&good[..end]).unwrap_err();
        }
        for at in [0, 8, 12, 13, 21] {
            let mut changed = good.clone();
            changed[at] ^= 0x40;
            StateCacheHead::decode(&changed).unwrap_err();
        }
        let mut beyond = good.clone();
        let len = beyond.len();
        beyond[len - 8..].fill(0xff);
        let error = StateCacheHead::decode(&beyond).unwrap_err();
        assert!(matches!(error, TableError::ChunkNumbers), "{error:?}");
        let mut longer = good;
        longer.push(0);
        StateCacheHead::decode(&longer).unwrap_err();
    }
}
