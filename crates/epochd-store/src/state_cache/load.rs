//! Loading the saved state: the base snapshot's rows, with the chain's changes over them.
//!
//! Invariant: a state is returned only if it has the hash that the head names. sled may lose chunks
//! without an error, and a node that started from such a state would diverge from its peers.

use epochd_machine::State;

use super::StateCache;
use super::chain::{Base, StoredChain};
use super::contained::{SledFailure, contained};
use super::error::{StateCacheError, TableError, Unusable};
use super::folder::Marker;
use super::table::SledTable;
use crate::fs::FileSystem;
use crate::snapshot::read::RowReader;
use crate::snapshot::{DamageKind, SnapshotFile, SnapshotMeta};

/// The saved state, if there is one, or why it was discarded. A node can start in either case.
pub type Loaded = Result<Option<(State, SnapshotMeta)>, Unusable>;

impl StateCache {
    /// Loads the state that was saved last, and checks it in full. `base` must be the chain's base.
    /// `None` if there is no chain. A chain that does not yield the state is logged and removed.
    ///
    /// Besides the state itself, loading needs memory for the changed rows.
    ///
    /// # Errors
    /// Fails if the folder cannot be emptied.
    pub fn load(
        &mut self,
        fs: &dyn FileSystem,
        base: Option<&SnapshotFile>,
    ) -> Result<Loaded, StateCacheError> {
        let Some(held) = self.held.clone() else {
            return Ok(Ok(None));
        };
        match self.load_chain(fs, base, held) {
            Ok(loaded) => Ok(Ok(Some(loaded))),
            Err(failure) => self.give_up(failure.into()).map(Err),
        }
    }

    fn load_chain(
        &self,
        fs: &dyn FileSystem,
        base: Option<&SnapshotFile>,
        held: StoredChain,
    ) -> Result<(State, SnapshotMeta), SledFailure> {
        let base = match (held.chain.base, base) {
            (None, _) => None,
            (Some(named), Some(file)) if named == Base::from(&file.meta) => Some(file),
            (Some(named), _) => return Err(SledFailure::Failed(TableError::NoBase(named))),
        };
        let folder = self.folder.clone();
        let marker = Marker::beside(&self.folder);
        marker.set().map_err(in_folder)?;
        let read = contained(self.step_time_max(), &mut || (), move |steps| {
            SledTable::with(&folder, |table| {
                let head = table.head_of(&held)?;
                let changed = table.changed(held.chunks, head.state.format, steps)?;
                Ok((head, changed))
            })
        });
        marker.remove().map_err(in_folder)?;
        let (head, changed) = read?;
        let meta = head.meta.clone();
        let rows = base.map(|file| open_rows(fs, file)).transpose();
        let state = rows
            .map_err(|kind| TableError::DamagedBase(Box::new(kind)))
            .and_then(|rows| changed.over(rows, head.state))
            .map_err(SledFailure::Failed)?;
        Ok((state, meta))
    }
}

fn in_folder(error: StateCacheError) -> SledFailure {
    SledFailure::Failed(TableError::Folder(Box::new(error)))
}

fn open_rows(fs: &dyn FileSystem, file: &SnapshotFile) -> Result<RowReader, DamageKind> {
    RowReader::open(fs.open_to_read(&file.path)?)
}
