//! A table holds the rows of one kind. Rows change only through it, so the state hash, the indexes
//! and the record of changes always stay in step.

use std::fmt::Debug;
use std::ops::Deref;

use epoch_core::ClusterId;

use crate::map::{MapKey, OrdMap, OrdSet};
use crate::{DecodeError, Format, LoadError, Loader, RowHasher, State};

/// Largest stored row, in bytes. The tests of the large kinds (record, bundle, statement) check
/// that their rows fit.
pub const ROW_BYTES_MAX: usize = (6 << 10) - 3;

/// One kind of row.
pub(crate) trait RowKind: Clone + Debug + Eq {
    type Key: MapKey + Debug;
    /// The stored form, key included.
    type Message;
    /// Lookups that follow from the rows. They are neither stored nor hashed.
    type Index: TableIndex<Self>;
    /// Whether a restore copies these rows into the new incarnation.
    const SURVIVES_RESTORE: bool;

    fn to_message(&self, key: &Self::Key) -> Self::Message;
    fn from_message(message: Self::Message) -> Result<(Self::Key, Self), DecodeError>;

    /// Returns the key as the state cache stores it, after a tag for the kind. Byte order must be
    /// the order of the rows in a snapshot, so numbers are big-endian. The first byte is never 0. A
    /// new kind's tag is `[6, n]`, with `n` one above that of the last kind in `lib.rs`.
    fn key_bytes(key: &Self::Key) -> Vec<u8>;

    /// Feeds the state hash with a tag for the kind, then the key, and then every stored field. A
    /// new kind's tag is `[4, n]`, where `n` is the same as in the tag of its key. The first five
    /// kinds have one-byte tags.
    fn hash(&self, key: &Self::Key, hasher: &mut RowHasher);

    /// Checks a row from a snapshot against the earlier tables, and adds it.
    fn load(self, key: Self::Key, loader: &mut Loader) -> Result<(), LoadError>;

    /// Checks the table's bounds and relations, once all rows are loaded.
    fn check(_state: &State) -> Result<(), LoadError> {
        Ok(())
    }

    /// The lowest format that can hold this row.
    fn format(&self) -> Format {
        Format::FIRST
    }
}

/// Implements the key and message parts of [`RowKind`], for a row that contains its own key and is
/// stored field by field.
macro_rules! keyed_row {
    ($message:ident, |$row:ident| -> $key:ty { $find:expr }) => {
        type Key = $key;
        type Message = $crate::proto::$message;

        fn to_message(&self, _key: &$key) -> Self::Message {
            $crate::Stored::store(self)
        }

        fn from_message(message: Self::Message) -> Result<($key, Self), $crate::DecodeError> {
            let $row: Self = $crate::Stored::parse_stored(message)?;
            Ok(($find, $row))
        }
    };
}

/// Secondary indexes and counters of a table. A replaced row is removed before the new one is added.
pub(crate) trait TableIndex<R: RowKind>: Clone + Debug + Default + Eq {
    fn add(&mut self, key: &R::Key, row: &R);
    fn remove(&mut self, key: &R::Key, row: &R);
}

impl<R: RowKind> TableIndex<R> for () {
    fn add(&mut self, _key: &R::Key, _row: &R) {}
    fn remove(&mut self, _key: &R::Key, _row: &R) {}
}

/// The rows of one kind. It dereferences to their map, for reading.
#[derive(Debug, Clone)]
pub(crate) struct Table<R: RowKind> {
    rows: OrdMap<R::Key, R>,
    pub(crate) index: R::Index,
    /// The cluster id, which keys the hash function of the rows.
    cluster_id: ClusterId,
    /// The sum of the rows' hashes, modulo 2^128.
    pub(crate) sum: u128,
    /// The keys that were removed since the last call of `take_changes`; `None` while changes are
    /// not tracked. A row that was added and removed within that time is left out, because the
    /// state cache has never held it.
    pub(crate) removed: Option<OrdSet<R::Key>>,
}

/// The changes of one table.
#[derive(Debug, Clone)]
pub(crate) struct TableChanges<R: RowKind> {
    /// All rows, in a map that knows which were written.
    rows: OrdMap<R::Key, R>,
    removed: OrdSet<R::Key>,
}

impl<R: RowKind> Default for TableChanges<R> {
    fn default() -> Self {
        let (rows, removed) = Default::default();
        Self { rows, removed }
    }
}

impl<R: RowKind> TableChanges<R> {
    pub(crate) fn rows(
        &self,
        encode: impl Fn(R::Message) -> Vec<u8>,
    ) -> impl Iterator<Item = RowChange> {
        let gone = self
            .removed
            .iter()
            .filter(|key| !self.rows.contains_key(key));
        let written = self.rows.written();
        gone.map(|key| RowChange::Removed(R::key_bytes(key)))
            .chain(written.map(move |(key, row)| RowChange::Put(encode(row.to_message(key)))))
    }
}

impl<R: RowKind> Deref for Table<R> {
    type Target = OrdMap<R::Key, R>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

/// Compares rows and indexes only: the hash follows from the rows, and the record of changes is not
/// part of the state.
impl<R: RowKind> PartialEq for Table<R> {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows && self.index == other.index
    }
}

impl<R: RowKind> Table<R> {
    pub(crate) fn new(cluster_id: ClusterId) -> Self {
        Self {
            rows: OrdMap::default(),
            index: R::Index::default(),
            cluster_id,
            sum: 0,
            removed: None,
        }
    }

    /// Inserts or replaces a row, and returns the old one.
    pub(crate) fn put(&mut self, key: R::Key, row: R) -> Option<R> {
        let old = self.rows.insert(key.clone(), row.clone());
        if let Some(old) = &old {
            self.index.remove(&key, old);
        }
        self.index.add(&key, &row);
        self.account(&key, old.as_ref(), Some(&row));
        old
    }

    pub(crate) fn remove(&mut self, key: &R::Key) -> Option<R> {
        let (old, is_new) = self.rows.take(key)?;
        if !is_new && let Some(removed) = &mut self.removed {
            removed.insert(key.clone());
        }
        self.index.remove(key, &old);
        self.account(key, Some(&old), None);
        Some(old)
    }

    /// Changes a row in place, without rebuilding its index entries. Use it only for fields that no
    /// index reads.
    pub(crate) fn update(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) {
        if let Some(mut row) = self.rows.get(key).cloned() {
            change(&mut row);
            let old = self.rows.insert(key.clone(), row.clone());
            self.account(key, old.as_ref(), Some(&row));
        }
    }

    /// Mutable access to a row and the index. Use it only for fields that are neither stored nor
    /// hashed.
    pub(crate) fn derived_mut(&mut self, key: &R::Key) -> Option<(&mut R, &mut R::Index)> {
        Some((self.rows.get_mut(key)?, &mut self.index))
    }

    /// Adds a row from a snapshot.
    pub(crate) fn put_new(&mut self, key: R::Key, row: R) -> Result<(), LoadError> {
        match self.put(key.clone(), row) {
            None => Ok(()),
            Some(_) => Err(LoadError::duplicate(&key)),
        }
    }

    pub(crate) fn track_changes(&mut self) {
        self.rows.begin_period();
        self.removed = Some(OrdSet::default());
    }

    pub(crate) fn take_changes(&mut self) -> TableChanges<R> {
        let Some(removed) = self.removed.take() else {
            return TableChanges::default();
        };
        let rows = self.rows.clone();
        self.track_changes();
        TableChanges { rows, removed }
    }

    /// A planted bug: only the keys that had changed in `earlier` count as changed.
    #[cfg(test)]
    pub(crate) fn keep_changes_of(&mut self, earlier: &Self) {
        self.track_changes();
        let written = earlier.rows.written().map(|(key, _)| key);
        for key in written.chain(earlier.removed.iter().flat_map(OrdSet::iter)) {
            match self.rows.get(key).cloned() {
                Some(row) => drop(self.rows.insert(key.clone(), row)),
                None => self.removed.get_or_insert_default().insert(key.clone()),
            }
        }
    }

    /// Brings the hash up to date.
    fn account(&mut self, key: &R::Key, old: Option<&R>, new: Option<&R>) {
        let hash = |row: &R| RowHasher::digest(self.cluster_id, |hasher| row.hash(key, hasher));
        self.sum = self.sum.wrapping_sub(old.map_or(0, hash));
        self.sum = self.sum.wrapping_add(new.map_or(0, hash));
    }
}

/// One changed row, as the state cache stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowChange {
    /// The stored row.
    Put(Vec<u8>),
    /// The key of a row that was removed. Its first byte is never 0.
    Removed(Vec<u8>),
}

/// Generates all code that spans the kinds of rows, from a list of
/// `table: NameInProto(file::Type)`.
macro_rules! tables {
    ($($table:ident: $kind:ident($file:ident::$row:ident),)*) => {
        $(#[allow(unused_imports, unreachable_pub, reason = "some kinds have no public items")]
        pub use self::rows::$file::*;)*

        /// All rows of the state.
        #[derive(Debug, Clone, PartialEq)]
        pub(crate) struct Tables { $(pub(crate) $table: Table<$row>,)* }

        /// A decoded row of any kind, with its key.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub(crate) enum AnyRow { $($kind(<$row as RowKind>::Key, $row),)* }

        /// The rows that have changed. See [`State::track_changes`]. Like a clone of the state,
        /// this value keeps the old version of each row in memory if that row is replaced later.
        #[derive(Debug, Clone, Default)]
        pub struct Changes { $($table: table::TableChanges<$row>,)* }

        impl Changes {
            /// Yields each changed row once, as it was when `take_changes` was called.
            pub fn rows(&self) -> impl Iterator<Item = RowChange> {
                std::iter::empty()
                $(.chain(self.$table.rows(|row| AnyRow::framed(proto::snapshot_row::Row::$kind(row)))))*
            }
        }

        impl Tables {
            pub(crate) fn new(cluster_id: epoch_core::ClusterId) -> Self {
                Self { $($table: Table::new(cluster_id),)* }
            }

            pub(crate) fn count(&self) -> usize {
                0 $(+ self.$table.len())*
            }

            pub(crate) fn sum(&self) -> u128 {
                0_u128 $(.wrapping_add(self.$table.sum))*
            }

            pub(crate) fn track_changes(&mut self) {
                $(self.$table.track_changes();)*
            }

            pub(crate) fn take_changes(&mut self) -> Changes {
                Changes { $($table: self.$table.take_changes(),)* }
            }

            /// All rows, in the order of a snapshot.
            pub(crate) fn iter(&self) -> impl Iterator<Item = AnyRow> {
                std::iter::empty()
                $(.chain(self.$table.iter().map(|(key, row)| AnyRow::$kind(key.clone(), row.clone()))))*
            }

            #[cfg(test)]
            pub(crate) fn keep_changes_of(&mut self, earlier: &Self) {
                $(self.$table.keep_changes_of(&earlier.$table);)*
            }

            /// Copies the tables that survive a restore.
            pub(crate) fn restore_from(&mut self, backup: &Self) {
                $(if $row::SURVIVES_RESTORE {
                    self.$table = backup.$table.clone();
                    self.$table.removed = None;
                })*
            }

            pub(crate) fn check(state: &State) -> Result<(), LoadError> {
                $($row::check(state)?;)*
                Ok(())
            }
        }

        impl AnyRow {
            pub(crate) fn encode(&self) -> Vec<u8> {
                Self::framed(match self {
                    $(Self::$kind(key, row) => proto::snapshot_row::Row::$kind(row.to_message(key)),)*
                })
            }

            fn framed(row: proto::snapshot_row::Row) -> Vec<u8> {
                prost::Message::encode_to_vec(&proto::SnapshotRow { row: Some(row) })
            }

            pub(crate) fn decode(bytes: &[u8], format: Format) -> Result<Self, DecodeError> {
                match required(decode_whole::<proto::SnapshotRow>(bytes)?.row)? {
                    $(proto::snapshot_row::Row::$kind(message) => match $row::from_message(message)? {
                        (_, row) if row.format() > format => Err(DecodeError::LaterFormat(format)),
                        (key, row) => Ok(Self::$kind(key, row)),
                    },)*
                }
            }

            pub(crate) fn key_bytes(&self) -> Vec<u8> {
                match self { $(Self::$kind(key, _) => $row::key_bytes(key),)* }
            }

            pub(crate) fn load(self, loader: &mut Loader) -> Result<(), LoadError> {
                match self { $(Self::$kind(key, row) => row.load(key, loader),)* }
            }

            #[cfg(test)]
            pub(crate) fn hash(&self, hasher: &mut RowHasher) {
                match self { $(Self::$kind(key, row) => row.hash(key, hasher),)* }
            }
        }
    };
}
pub(crate) use {keyed_row, tables};
