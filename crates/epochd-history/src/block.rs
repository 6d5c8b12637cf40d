//! A block is a run of consecutive leaves. The state machine makes blocks, and nodes store and exchange
//! them.
//!
//! Invariant: a block carries the edge before its first leaf. Without it, a node that has pruned
//! the earlier blocks could compute no root or proof, and could not check a block from a peer.

use crate::{Edge, Hash, Leaf};

/// No block crosses a multiple of this many leaves.
pub const BLOCK_LEAVES: u64 = 256;

/// Consecutive leaves, and the tree's edge before them. That is enough to compute the tree's root after
/// any of these leaves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Block {
    start: Edge,
    count: u64,
    /// The leaves, each preceded by its length in two bytes, big-endian.
    bytes: Vec<u8>,
}

impl Block {
    /// An empty block after `start`.
    #[must_use]
    pub fn new(start: Edge) -> Self {
        Self {
            start,
            ..Self::default()
        }
    }

    /// The edge before the block's first leaf.
    #[must_use]
    pub fn start(&self) -> &Edge {
        &self.start
    }

    /// The numbers of the block's leaves.
    #[must_use]
    pub fn numbers(&self) -> std::ops::Range<u64> {
        self.start.size()..self.start.size() + self.count
    }

    /// The size of the block's leaves, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes of each leaf, in order.
    pub fn encoded_leaves(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.bytes.as_slice();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (encoded, later) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
            rest = later;
            Some(encoded)
        })
    }

    /// The block's leaves, with their numbers. The iterator stops at a malformed leaf.
    pub fn leaves(&self) -> impl Iterator<Item = (u64, Leaf<'_>)> {
        self.numbers()
            .zip(self.encoded_leaves().map_while(Leaf::decode))
    }

    /// Returns the edge of the tree that has `size` leaves. That tree must end within this block.
    #[must_use]
    pub fn edge_at(&self, size: u64) -> Edge {
        let mut edge = self.start.clone();
        for (_, encoded) in (edge.size()..size).zip(self.encoded_leaves()) {
            edge.push(encoded);
        }
        edge
    }

    /// The part of the block that has these leaf numbers.
    #[must_use]
    pub fn part(&self, numbers: &std::ops::Range<u64>) -> Self {
        let mut part = Self::new(self.edge_at(numbers.start));
        for (number, encoded) in self.numbers().zip(self.encoded_leaves()) {
            if numbers.contains(&number) {
                part.push(encoded);
            }
        }
        part
    }

    fn push(&mut self, encoded: &[u8]) {
        // The length fits into two bytes: names and metadata are bounded to under 3 KiB together.
        let length = u16::try_from(encoded.len()).unwrap_or(u16::MAX);
        self.bytes.extend(length.to_be_bytes());
        self.bytes.extend(encoded);
        self.count += 1;
    }

    fn is_full(&self) -> bool {
        self.count > 0 && self.numbers().end.is_multiple_of(BLOCK_LEAVES)
    }

    /// Appends `next` if it follows directly and this block has room. Returns whether it did.
    pub fn absorb(&mut self, next: &Self) -> bool {
        let fits = !self.is_full() && self.numbers().end == next.start.size();
        if fits {
            self.bytes.extend(&next.bytes);
            self.count += next.count;
        }
        fits
    }

    /// Encodes the block for storage: the edge's size (eight bytes, big-endian), the edge's hashes, and
    /// then the leaves.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.start.size().to_be_bytes().to_vec();
        bytes.extend(self.start.hashes().iter().flat_map(|hash| hash.0));
        bytes.extend(&self.bytes);
        bytes
    }

    /// Reads the stored form. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (size, rest) = bytes.split_first_chunk()?;
        let size = u64::from_be_bytes(*size);
        let (hashes, leaves) = rest.split_at_checked(32 * size.count_ones() as usize)?;
        let hashes = hashes.as_chunks().0.iter().copied().map(Hash).collect();
        let mut block = Self::new(Edge::new(size, hashes)?);
        block.bytes = leaves.to_vec();
        block.count = block.encoded_leaves().count() as u64;
        let is_whole = block
            .encoded_leaves()
            .map(|encoded| encoded.len() + 2)
            .sum::<usize>()
            == leaves.len();
        (is_whole && size % BLOCK_LEAVES + block.count <= BLOCK_LEAVES).then_some(block)
    }
}

/// Adds leaves to a tree, and collects them in blocks.
#[derive(Debug, Default)]
pub struct Appender {
    edge: Edge,
    blocks: Vec<Block>,
    /// A buffer that all leaves reuse.
    encoded: Vec<u8>,
}

impl Appender {
    /// Continues the tree that has this edge.
    #[must_use]
    pub fn new(edge: Edge) -> Self {
        Self {
            edge,
            ..Self::default()
        }
    }

    /// Adds a leaf.
    pub fn push(&mut self, leaf: &Leaf<'_>) {
        self.encoded.clear();
        leaf.encode(&mut self.encoded);
        let block = match self.blocks.last_mut() {
            Some(block) if !block.is_full() => block,
            _ => self.blocks.push_mut(Block::new(self.edge.clone())),
        };
        block.push(&self.encoded);
        self.edge.push(&self.encoded);
    }

    /// Returns the tree's new edge, and the blocks of leaves that were added.
    #[must_use]
    pub fn finish(self) -> (Edge, Vec<Block>) {
        (self.edge, self.blocks)
    }
}
