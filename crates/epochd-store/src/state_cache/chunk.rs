//! Chunks: changed rows, as many as fit into one value of the table.

use epochd_machine::RowChange;

use super::bounds::{CHUNK_BYTES, CHUNK_BYTES_MAX};
use super::error::{ChunkError, TableError};

/// The first byte of an item that holds a row. No key begins with it.
const ROW: u8 = 0;
const LENGTH_BYTES: usize = 2;

/// Gathers items until a chunk is full.
#[derive(Debug, Default)]
pub(super) struct Packer {
    chunk: Vec<u8>,
}

impl Packer {
    /// Adds a change. Returns the previous chunk if that is full.
    pub(super) fn add(&mut self, change: &RowChange) -> Result<Option<Vec<u8>>, TableError> {
        let (tag, body): (&[u8], _) = match change {
            RowChange::Put(row) => (&[ROW], row),
            RowChange::Removed(key) => (&[], key),
        };
        let bytes = LENGTH_BYTES + tag.len() + body.len();
        let length = u16::try_from(bytes - LENGTH_BYTES)
            .ok()
            .filter(|_| bytes <= CHUNK_BYTES_MAX)
            .ok_or(TableError::RowTooLarge(bytes))?;
        let full = !self.chunk.is_empty() && self.chunk.len() + bytes > CHUNK_BYTES;
        let chunk = full.then(|| std::mem::take(&mut self.chunk));
        self.chunk.extend_from_slice(&length.to_le_bytes());
        self.chunk.extend_from_slice(tag);
        self.chunk.extend_from_slice(body);
        Ok(chunk)
    }

    /// The last chunk.
    pub(super) fn finish(self) -> Option<Vec<u8>> {
        (!self.chunk.is_empty()).then_some(self.chunk)
    }
}

/// One changed row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Item<'a> {
    /// The row.
    Row(&'a [u8]),
    /// The key of a removed row.
    Gone(&'a [u8]),
}

/// Reads a chunk. It does not look inside the items.
pub(super) fn items(chunk: &[u8]) -> impl Iterator<Item = Result<Item<'_>, ChunkError>> {
    let mut rest = chunk;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let item = take_item(&mut rest);
        if item.is_none() {
            rest = &[];
        }
        Some(item.ok_or(ChunkError::CutOff).and_then(parse))
    })
}

fn take_item<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk::<LENGTH_BYTES>()?;
    let (item, after) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
    *rest = after;
    Some(item)
}

fn parse(item: &[u8]) -> Result<Item<'_>, ChunkError> {
    match item.split_first() {
        Some((&ROW, row)) => Ok(Item::Row(row)),
        Some(_) => Ok(Item::Gone(item)),
        None => Err(ChunkError::Key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(changes: &[RowChange]) -> Vec<Vec<u8>> {
        let mut packer = Packer::default();
        let mut chunks: Vec<_> = changes
            .iter()
            .filter_map(|row| packer.add(row).unwrap())
            .collect();
        chunks.extend(packer.finish());
        chunks
    }

    #[test]
    fn items_are_stored_after_their_length_and_read_back() {
        let chunks = pack(&[RowChange::Put(vec![7, 8]), RowChange::Removed(vec![2, 9])]);
        assert_eq!(chunks, [[3, 0, 0, 7, 8, 2, 0, 2, 9]]);
        let read: Vec<_> = items(&chunks[0]).map(Result::unwrap).collect();
        assert_eq!(read, [Item::Row(&[7, 8]), Item::Gone(&[2, 9])]);
        for end in [1, 2, 3, 4, 6, 7, 8] {
            items(&chunks[0][..end]).last().unwrap().unwrap_err();
        }
        items(&[0, 0]).next().unwrap().unwrap_err();
        assert!(pack(&[]).is_empty());
    }

    #[test]
    fn chunks_are_filled_and_a_larger_item_has_one_to_itself() {
        let row = |bytes| RowChange::Put(vec![7; bytes]);
        let half = CHUNK_BYTES / 2 - 3;
        let largest = CHUNK_BYTES_MAX - 3;
        let chunks = pack(&[half, half, 10, largest, 10, 10].map(row));
        let lengths: Vec<_> = chunks.iter().map(Vec::len).collect();
        assert_eq!(lengths, [CHUNK_BYTES, 13, CHUNK_BYTES_MAX, 26]);
        let refused = Packer::default().add(&row(largest + 1)).unwrap_err();
        assert!(matches!(refused, TableError::RowTooLarge(_)), "{refused}");
    }
}
