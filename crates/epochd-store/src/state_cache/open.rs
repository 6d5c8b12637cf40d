//! Opening the table that an earlier process left.
//!
//! Invariant: the marker exists while sled opens the table, and a marked table is removed unread.
//! Otherwise a file that kills the process would kill it again at every start.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use epochd_machine::{State, Unreadable};

use super::chain::Chain;
use super::contained::{SledFailure, contained};
use super::error::{StateCacheError, TableError, Unusable};
use super::folder::{self, Marker};
use super::head::StateCacheHead;
use super::table::SledTable;
use super::{StateCache, step_time_max};

impl StateCache {
    /// Finds the state cache in `folder`, which is created if missing, and reads which chain it
    /// holds. A cache that is unusable, or belongs to a different group than `fresh`, is logged and
    /// removed.
    ///
    /// # Errors
    /// Fails if the folder cannot be made or emptied, or is open elsewhere. Also fails if the state
    /// cache has an unreadable format, in which case it is left unchanged.
    pub fn open(
        folder: &Path,
        fresh: &State,
    ) -> Result<(Self, Result<Option<Chain>, Unusable>), StateCacheError> {
        let mut cache = Self {
            folder: folder.to_path_buf(),
            off: false,
            ..Self::off()
        };
        let used = folder::create(folder)?;
        let marker = Marker::beside(folder);
        if marker.is_there() {
            let why = cache.give_up(Unusable::Marked)?;
            return Ok((cache, Err(why)));
        }
        if !used {
            cache.start_sled()?;
            return Ok((cache, Ok(None)));
        }
        folder::remove_unfinished(folder)?;
        marker.set()?;
        let found = match read_head(folder, fresh) {
            Ok(head) => {
                cache.held = Some(head.stored_chain());
                marker.remove()?;
                Ok(cache.chain())
            }
            Err(SledFailure::Failed(TableError::InUse)) => {
                marker.remove()?;
                return Err(StateCacheError::InUse(folder.to_path_buf()));
            }
            Err(failure) => {
                if let SledFailure::Failed(error) = &failure
                    && let Some(unreadable) = Unreadable::behind(error)
                {
                    marker.remove()?;
                    return Err(StateCacheError::Format(unreadable));
                }
                Err(cache.give_up(failure.into())?)
            }
        };
        Ok((cache, found))
    }

    /// Initializes sled early, by making and removing an empty table once per process. On first
    /// use, sled allocates 21 MiB of zeros that it never touches. Right after the start, the
    /// allocator can serve most of that with fresh pages, which take no memory. At the first save
    /// it would have to clear used pages, and they would all stay resident.
    fn start_sled(&mut self) -> Result<(), StateCacheError> {
        static IS_STARTED: AtomicBool = AtomicBool::new(false);
        if IS_STARTED.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        Marker::beside(&self.folder).set()?;
        let folder = self.folder.clone();
        let made = contained(self.step_time_max(), &mut || (), move |_| {
            SledTable::with(&folder, |_| Ok(()))
        });
        match made {
            Ok(()) => self.remove(),
            Err(failure) => self.give_up(failure.into()).map(drop),
        }
    }
}

fn read_head(folder: &Path, fresh: &State) -> Result<StateCacheHead, SledFailure> {
    if folder::has_blobs(folder).map_err(SledFailure::Failed)? {
        return Err(SledFailure::Failed(TableError::Blobs));
    }
    let path = folder.to_path_buf();
    let fresh = fresh.clone();
    contained(step_time_max(folder), &mut || (), move |_| {
        let head = SledTable::with(&path, SledTable::head)?;
        if !head.state.empty.is_of_same_group(&fresh) {
            return Err(TableError::Foreign);
        }
        Ok(head)
    })
}
