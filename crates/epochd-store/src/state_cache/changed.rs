//! Collects the rows that changed since a snapshot, and merges them with that snapshot.

use std::iter::Peekable;

use epochd_machine::{Format, LoadError, Loader, Row, State, StateHeader};

use super::chunk::{self, Item};
use super::error::{ChunkError, TableError};
use crate::snapshot::DamageKind;
use crate::snapshot::read::RowReader;

/// The changed rows, stored in two vectors instead of a map. When a large vector is freed, its
/// memory returns to the system at once. A map's many small allocations would leave holes between
/// the state's rows for the life of the process.
#[derive(Debug)]
pub(super) struct ChangedRows {
    format: Format,
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

/// Where one changed row's key is in `bytes`. The row follows the key, unless it was removed.
#[derive(Debug, Clone, Copy)]
struct Slot {
    at: usize,
    key_bytes: u16,
    row_bytes: Option<u16>,
}

impl ChangedRows {
    /// An empty set of changes, for a state of `format`.
    pub(super) fn new(format: Format) -> Self {
        let (bytes, slots) = Default::default();
        Self {
            format,
            bytes,
            slots,
        }
    }

    /// Adds the next chunk. Its rows replace those of earlier chunks.
    pub(super) fn add(&mut self, chunk: &[u8]) -> Result<(), ChunkError> {
        for item in chunk::items(chunk) {
            let (key, row) = match item? {
                Item::Row(row) => (Row::decode(row, self.format)?.key(), Some(row)),
                Item::Gone(key) => (key.to_vec(), None),
            };
            self.slots.push(Slot {
                at: self.bytes.len(),
                key_bytes: length(key.len())?,
                row_bytes: row.map(|row| length(row.len())).transpose()?,
            });
            self.bytes.extend(key);
            self.bytes.extend_from_slice(row.unwrap_or_default());
        }
        Ok(())
    }

    /// Overlays the changes on the rows of `base`, and checks the result against `header`. The
    /// base's rows are streamed, so only the resulting state needs additional memory.
    pub(super) fn over(
        mut self,
        base: Option<RowReader>,
        header: StateHeader,
    ) -> Result<State, TableError> {
        let bytes = &self.bytes;
        // The sort is stable, so the last change of a row stays last.
        self.slots
            .sort_by(|one, other| one.key(bytes).cmp(other.key(bytes)));
        let mut slots = self.slots.iter().peekable();
        let mut loader = Loader::new(header);
        if let Some(mut base) = base {
            while let Some(row) = base.next().map_err(damaged)? {
                if !self.load_up_to(Some(&row.key()), &mut slots, &mut loader)? {
                    loader.add(row)?;
                }
            }
            base.finish().map_err(damaged)?;
        }
        self.load_up_to(None, &mut slots, &mut loader)?;
        Ok(loader.finish()?)
    }

    /// Loads the changed rows up to and including `end`. Returns whether `end` itself has changed.
    fn load_up_to(
        &self,
        end: Option<&[u8]>,
        slots: &mut Peekable<std::slice::Iter<'_, Slot>>,
        loader: &mut Loader,
    ) -> Result<bool, LoadError> {
        let bytes = &self.bytes;
        let mut last_key = None;
        while let Some(slot) = slots.next_if(|slot| end.is_none_or(|end| slot.key(bytes) <= end)) {
            last_key = Some(slot.key(bytes));
            let is_latest = slots.peek().map(|next| next.key(bytes)) != last_key;
            if let Some(row) = slot.row(bytes).filter(|_| is_latest) {
                loader.add(Row::decode(row, self.format)?)?;
            }
        }
        Ok(last_key == end)
    }
}

impl Slot {
    fn key<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let end = self.at + usize::from(self.key_bytes);
        bytes.get(self.at..end).unwrap_or_default()
    }

    fn row<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let from = self.at + usize::from(self.key_bytes);
        bytes.get(from..from + usize::from(self.row_bytes?))
    }
}

fn length(bytes: usize) -> Result<u16, ChunkError> {
    u16::try_from(bytes).map_err(|_too_long| ChunkError::CutOff)
}

fn damaged(kind: DamageKind) -> TableError {
    TableError::DamagedBase(Box::new(kind))
}
