//! Saving the rows that have changed.
//!
//! Invariant: a chain has every change since its base. So a save must start where the last one ended,
//! or at a snapshot. Any other save ends the chain: with a gap, it could never yield the saved state.

use std::ops::Range;

use epoch_machine::{Changes, State};

use super::StateCache;
use super::bounds::CHUNK_BYTES;
use super::chain::{Base, Chain, StoredChain};
use super::contained::{SledFailure, contained};
use super::error::{OffReason, StateCacheError, TableError};
use super::folder::{self, Marker};
use super::head::HeadBytes;
use super::table::SledTable;
use crate::snapshot::SnapshotMeta;

/// A new chain gets a new table if a large file is this many times as large as its content.
const REBUILD_FACTOR: u64 = 8;

/// What a save did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Saved {
    /// It continued the chain.
    Appended {
        /// Bytes of the chunks written.
        bytes: u64,
    },
    /// It began a chain.
    Begun {
        /// Bytes of the chunks written.
        bytes: u64,
    },
    /// The changes continue neither the chain nor a snapshot. There is no state cache until the next
    /// snapshot.
    Nothing,
}

impl StateCache {
    /// Saves `state`. `changes` are those since the state at index `since`, `None` being the fresh
    /// one, and `base` is the newest snapshot that is kept. Durable when this returns.
    ///
    /// If `changes` start at `base`, they begin a chain. If they start at the last save, they continue
    /// its chain. Otherwise there is no state cache until the next snapshot.
    ///
    /// `pace` is called between batches of 768 KiB: a caller that sleeps there leaves processor
    /// and disk to the log.
    ///
    /// # Errors
    /// Any error ends the chain, except [`StateCacheError::HeadTooLarge`], which leaves it as it was.
    pub fn save(
        &mut self,
        state: &State,
        meta: &SnapshotMeta,
        since: Option<u64>,
        changes: &Changes,
        base: Option<Base>,
        pace: &mut dyn FnMut(),
    ) -> Result<Saved, StateCacheError> {
        if self.off {
            return Err(StateCacheError::Off(OffReason::Earlier));
        }
        let continued = self.chain().filter(|chain| Some(chain.index) == since);
        let starts_at_base = since == base.map(|base| base.index);
        let chain_base = match continued {
            Some(chain) if chain.base == base || !starts_at_base => chain.base,
            Some(_) | None if starts_at_base => base,
            Some(_) | None => {
                if self.held.is_some() {
                    self.remove()?;
                }
                return Ok(Saved::Nothing);
            }
        };
        let begins = continued.is_none_or(|chain| chain.base != chain_base);
        let head = HeadBytes::new(chain_base, meta, state).ok_or(StateCacheError::HeadTooLarge)?;
        let chain = Chain {
            base: chain_base,
            index: meta.index,
        };
        self.write(changes, &head, chain, begins, pace)
    }

    fn write(
        &mut self,
        changes: &Changes,
        head: &HeadBytes,
        chain: Chain,
        begins: bool,
        pace: &mut dyn FnMut(),
    ) -> Result<Saved, StateCacheError> {
        let next = self.next;
        let old_chunks = self.held.take().map_or(next..next, |held| held.chunks);
        let replaced = begins && (self.inherited || self.is_bloated(&old_chunks));
        let old = self.table.take();
        let has_leftovers = std::mem::replace(&mut self.has_leftovers, false);
        let changes = changes.clone();
        let head = head.clone();
        let folder = self.folder.clone();
        let written = contained(self.step_time_max(), pace, move |steps| {
            let old = old.filter(|_| !replaced);
            let is_new = old.is_none();
            let marker = Marker::beside(&folder);
            let table = match old {
                Some(table) => table,
                None => {
                    marker.set().map_err(Box::new)?;
                    folder::clear(&folder).map_err(Box::new)?;
                    SledTable::open(&folder)?
                }
            };
            let written = table.guarded(|table| {
                if has_leftovers && !is_new {
                    table.remove_others(&old_chunks, steps)?;
                }
                let after = if begins { next..next } else { old_chunks };
                let written = table.write(&changes, &head, after, steps)?;
                if begins && !is_new {
                    table.remove_others(&written.chunks, steps)?;
                }
                Ok::<_, TableError>(written)
            })?;
            if is_new {
                folder::sync_names(&folder)?;
                marker.remove().map_err(Box::new)?;
            }
            Ok((table, written))
        });
        let (table, written) = written.map_err(|failure| self.stop(failure))?;
        self.table = Some(table);
        self.inherited &= !begins;
        self.next = written.chunks.end;
        self.held = Some(StoredChain {
            chain,
            chunks: written.chunks,
        });
        let bytes = written.bytes;
        Ok(if begins {
            Saved::Begun { bytes }
        } else {
            Saved::Appended { bytes }
        })
    }

    /// After a panic or a hang, turns the state cache off for this process. The marker makes the next
    /// process start with an empty table.
    pub(super) fn stop(&mut self, failure: SledFailure) -> StateCacheError {
        let reason = match failure {
            SledFailure::Failed(error) => return error.into(),
            SledFailure::Gone(reason) => reason,
        };
        self.off = true;
        match Marker::beside(&self.folder).set() {
            Ok(()) => StateCacheError::Off(reason),
            Err(error) => error,
        }
    }

    fn is_bloated(&self, chunks: &Range<u64>) -> bool {
        let bytes = folder::db_bytes(&self.folder);
        let held = (chunks.end - chunks.start).saturating_mul(CHUNK_BYTES as u64);
        bytes > self.rebuild_bytes_min && bytes / REBUILD_FACTOR > held
    }
}
