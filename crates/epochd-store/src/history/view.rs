//! Reading a history as it was at one moment.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use epochd_history::{Block, Edge, EndedGrant, Hash, Leaf, Query, consistency_proof};

use super::filter::keys_for;
use super::segment::{Segment, SegmentError};
use crate::FileSystem;

/// The most blocks that one search reads: a million leaves.
const SEARCHED_BLOCKS_MAX: usize = 4_096;

type Result<T> = std::result::Result<T, SegmentError>;

/// A range of leaves that is missing from a history, somewhere after the history's oldest leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The numbers of the missing leaves.
    pub numbers: Range<u64>,
    /// The time of the leaf before the gap.
    pub since_ms: u64,
    /// The time of the leaf after the gap, if there is one.
    pub until_ms: Option<u64>,
}

/// A history as it was at one moment. See [`History::read`](super::History::read).
#[derive(Debug)]
pub struct View {
    /// The time back to which the history reaches; `None` if it is empty.
    pub since_ms: Option<u64>,
    pub(super) fs: Arc<dyn FileSystem>,
    /// The segments, oldest first.
    pub(super) segments: Vec<Arc<Segment>>,
    /// The latest block, which may be empty.
    pub(super) tail: Block,
}

impl View {
    /// The history's gaps, oldest first.
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let spans = || self.segments.iter().map(|segment| &segment.span);
        let nexts = spans()
            .skip(1)
            .map(|span| (span.numbers.start, Some(span.first_ms)));
        let pairs = spans().zip(nexts.chain([(self.tail.numbers().end, None)]));
        let gaps = pairs.map(|(span, (next, until_ms))| Gap {
            numbers: span.numbers.end..next,
            since_ms: span.last_ms,
            until_ms,
        });
        gaps.filter(|gap| !gap.numbers.is_empty()).collect()
    }

    /// The numbers of the leaves after the last gap.
    #[must_use]
    pub fn unbroken(&self) -> Range<u64> {
        let after_gap = self.gaps().pop().map(|gap| gap.numbers.end);
        let oldest = self
            .segments
            .first()
            .map(|segment| segment.span.numbers.start);
        let end = self.tail.numbers().end;
        after_gap.or(oldest).unwrap_or(end)..end
    }

    pub(super) fn segment_from(&self, number: u64) -> Option<&Segment> {
        let at = self
            .segments
            .partition_point(|segment| segment.span.numbers.end <= number);
        self.segments.get(at).map(|segment| &**segment)
    }

    /// The block that has this leaf.
    pub fn block(&self, number: u64) -> Result<Option<Block>> {
        let Some(segment) = self.segment_from(number) else {
            return Ok(None);
        };
        let reader = segment.open(&*self.fs)?;
        let at = reader
            .blocks
            .iter()
            .position(|packed| packed.span.numbers.contains(&number));
        at.map(|at| reader.block(at)).transpose()
    }

    /// The edge of the tree when it had this size.
    pub fn edge_at(&self, size: u64) -> Result<Option<Edge>> {
        if (self.tail.numbers().start..=self.tail.numbers().end).contains(&size) {
            return Ok(Some(self.tail.edge_at(size)));
        }
        Ok(self.block(size)?.map(|block| block.edge_at(size)))
    }

    /// Builds the proof that the tree with `size` leaves extends the tree with `old` leaves.
    /// Returns `None` if this node lacks leaves that the proof needs.
    pub fn consistency(&self, old: u64, size: u64) -> Result<Option<Vec<Hash>>> {
        if old == 0 {
            return Ok(Some(Vec::new()));
        }
        let Some(old) = self.edge_at(old)? else {
            return Ok(None);
        };
        let proof = consistency_proof(&old, size, |number| {
            let block = self.block(number).map_err(Some)?.ok_or(None)?;
            let part = block.part(&(number..number + 1));
            let leaf = part.encoded_leaves().next().ok_or(None)?;
            Ok((part.start().clone(), Hash::of_leaf(leaf)))
        });
        proof
            .map(Some)
            .or_else(|error: Option<_>| error.map_or(Ok(None), Err))
    }

    /// Calls `visit` for each grant that matches the query and ended in a leaf below number
    /// `before`, latest first. The search stops early if `visit` breaks off or too many blocks were
    /// read. It then returns the value of `before` with which the next call can continue.
    pub fn search(
        &self,
        query: &Query,
        before: u64,
        mut visit: impl FnMut(EndedGrant<'_>) -> ControlFlow<()>,
    ) -> Result<Option<u64>> {
        let keys = keys_for(query);
        let mut searched = 0;
        for segment in self.segments.iter().rev() {
            if segment.span.numbers.start >= before || !segment.span.may_have(query) {
                continue;
            }
            let reader = segment.open(&*self.fs)?;
            for (at, packed) in reader.blocks.iter().enumerate().rev() {
                if packed.span.numbers.start >= before
                    || !packed.span.may_have(query)
                    || !keys.iter().all(|key| packed.filter.may_have(*key))
                {
                    continue;
                }
                if searched == SEARCHED_BLOCKS_MAX {
                    return Ok(Some(packed.span.numbers.end));
                }
                searched += 1;
                let block = reader.block(at)?;
                let found = block.leaves().filter_map(|(number, leaf)| match leaf {
                    Leaf::Ended(ended) if number < before && query.selects(&ended) => {
                        Some((number, ended))
                    }
                    _ => None,
                });
                for (number, ended) in found.into_iter().collect::<Vec<_>>().into_iter().rev() {
                    if visit(ended).is_break() {
                        return Ok(Some(number + 1));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Checks the first segment at or after leaf `number` for damage. Returns the number at which
    /// the next segment begins (0 after the last segment), and how many bytes were read.
    pub fn scrub(&self, number: u64) -> Result<(u64, u64)> {
        let Some(segment) = self
            .segment_from(number)
            .filter(|segment| segment.in_memory.is_none())
        else {
            return Ok((0, 0));
        };
        let reader = segment.open(&*self.fs)?;
        (0..reader.blocks.len()).try_for_each(|at| reader.block(at).map(drop))?;
        Ok((segment.span.numbers.end, segment.bytes))
    }
}
