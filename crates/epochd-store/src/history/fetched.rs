//! Fills gaps with leaves from peers. A gap is filled backwards from its end, and each block must
//! hash to an edge that this node already trusts. So a peer cannot change a leaf.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::History;
use super::packed::{Packed, compress, decompress};

/// No more blocks are added to a reply once it has this many bytes.
const REPLY_BYTES: usize = 512 << 10;

impl History {
    /// Returns the last leaves of the range `numbers` for a peer, as compressed blocks, latest
    /// first.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    pub fn last_blocks(&self, numbers: &Range<u64>) -> io::Result<Vec<Bytes>> {
        self.read(|view| {
            let mut left = numbers.clone();
            let mut blocks = Vec::new();
            let mut bytes = 0;
            while !left.is_empty()
                && bytes < REPLY_BYTES
                && let Some(block) = view.block(left.end - 1)?
            {
                bytes += blocks.push_mut(compress(&block.part(&left))).len();
                left.end = block.numbers().start;
            }
            Ok(blocks)
        })
    }

    /// Stores the blocks that a peer's [`last_blocks`](Self::last_blocks) returned. `lacking` is
    /// the range of leaves that this node asked for.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the blocks do not hold this log's leaves; otherwise any
    /// I/O error from the disk.
    pub fn fill(&self, lacking: &Range<u64>, blocks: &[Bytes]) -> io::Result<()> {
        let foreign = || io::Error::new(io::ErrorKind::InvalidData, "they are of another tree");
        // If the history no longer has the tree's edge at the gap's end, the gap has changed in the
        // meantime, so there is nothing to do.
        let Some(mut edge) = self.read(|view| view.edge_at(lacking.end))? else {
            return Ok(());
        };
        let mut packed = Vec::new();
        for data in blocks {
            let block = decompress(data).ok_or_else(foreign)?;
            if block.edge_at(block.numbers().end) != edge || block.numbers().start < lacking.start {
                return Err(foreign());
            }
            packed.push(Packed::new(&block).ok_or_else(foreign)?);
            edge = block.start().clone();
        }
        packed.reverse();
        self.with_folder(|folder| folder.insert(&packed))?;
        // Also check that the segment before the gap leads to the same edge. If the rest of the
        // disk was rolled back but that segment was not, it may belong to a fork of the log.
        self.read(|view| {
            let last = edge.size().saturating_sub(1);
            match view.block(last)?.zip(view.segment_from(last)) {
                Some((block, segment)) if block.edge_at(edge.size()) != edge => {
                    Err(segment.name.damaged("it is of another log"))
                }
                _ => Ok(()),
            }
        })
    }
}
