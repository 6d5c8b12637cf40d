//! Saving the rows that have changed.
//!
//! Invariant: a chain has every change since its base. So a save must start where the last one
//! ended, or at a snapshot. Any other save discards the chain, because a chain with a gap could
//! never yield the saved state.

use std::path::Path;

use epochd_machine::{Changes, State};

use super::StateCache;
use super::chain::{Base, Chain, StoredChain};
use super::contained::{SledFailure, Steps, contained};
use super::error::{OffReason, StateCacheError, TableError, Unusable};
use super::folder::{self, Marker};
use super::head::HeadBytes;
use super::table::{ChunksWritten, SledTable};
use crate::snapshot::SnapshotMeta;

/// What a save did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Saved {
    /// The save continued the existing chain.
    Appended {
        /// Bytes of the chunks written.
        bytes: u64,
    },
    /// The save began a new chain.
    Begun {
        /// Bytes of the chunks written.
        bytes: u64,
    },
    /// Nothing was saved: the changes continue neither the chain nor a snapshot, or the chain is
    /// damaged. There is no state cache until the next snapshot.
    Nothing,
}

impl StateCache {
    /// Saves `state` durably. `changes` are the changes since the state at index `since`, where
    /// `None` means the fresh state. `base` is the newest snapshot that is kept.
    ///
    /// If `changes` start at `base`, they begin a chain. If they start at the last save, they continue
    /// its chain. Otherwise there is no state cache until the next snapshot.
    ///
    /// `pace` is called between batches of 256 KiB. A caller that sleeps in it leaves the CPU and
    /// the disk to the log.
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
        let continued = self.held.take().filter(|_| !begins);
        let changes = changes.clone();
        let head = head.clone();
        let folder = self.folder.clone();
        let outcome = contained(self.step_time_max(), pace, move |steps| match continued {
            Some(held) => append(&folder, held, &changes, &head, steps),
            None => begin(&folder, &changes, &head, steps).map(SaveOutcome::Written),
        });
        let written = match outcome.map_err(|failure| self.stop(failure))? {
            SaveOutcome::Written(written) => written,
            SaveOutcome::Damaged(error) => {
                self.give_up(Unusable::Table(error))?;
                return Ok(Saved::Nothing);
            }
        };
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
}

enum SaveOutcome {
    Written(ChunksWritten),
    /// The table no longer holds the chain. Nothing was written.
    Damaged(TableError),
}

/// Writes the first save of a chain into a new table. A new table is cheaper than emptying the old
/// one, because sled reads each chunk before it removes it.
fn begin(
    folder: &Path,
    changes: &Changes,
    head: &HeadBytes,
    steps: &Steps,
) -> Result<ChunksWritten, TableError> {
    let marker = Marker::beside(folder);
    marker.set().map_err(Box::new)?;
    folder::clear(folder).map_err(Box::new)?;
    let written = SledTable::with(folder, |table| table.write(changes, head, 0..0, steps))?;
    folder::sync_names(folder)?;
    marker.remove().map_err(Box::new)?;
    Ok(written)
}

/// Appends a save to the existing chain. It does not create the marker file, so the earlier saves
/// survive a crash during this save. That cannot cause a crash loop: if opening the table kills the
/// process, it also kills the next start, which does leave the marker behind.
fn append(
    folder: &Path,
    held: StoredChain,
    changes: &Changes,
    head: &HeadBytes,
    steps: &Steps,
) -> Result<SaveOutcome, TableError> {
    let mut is_intact = false;
    let written = SledTable::with(folder, |table| {
        table.head_of(&held)?;
        is_intact = true;
        // Sync the folder's entries, because sled replaces its own snapshot file when it opens the
        // table.
        folder::sync_names(folder)?;
        table.write(changes, head, held.chunks, steps)
    });
    match written {
        Err(error) if !is_intact => Ok(SaveOutcome::Damaged(error)),
        written => written.map(SaveOutcome::Written),
    }
}
