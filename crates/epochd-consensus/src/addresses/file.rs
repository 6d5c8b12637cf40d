//! `addresses.json`: the address book on disk. The file exists only once the book differs from the
//! bootstrap file. The bootstrap file itself never changes, because the log's first entry is made
//! from it.
//!
//! No acknowledgement waits for this file. A node gets the records back from its log and its peers,
//! so only an unrecorded move depends on it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use epoch_core::{Incarnation, NodeId};
use epochd_store::snapshot::SnapshotMeta;
use epochd_store::{FileSystem, HOW_TO_REPLACE, RealFs, write_sealed};
use serde::{Deserialize, Serialize};

use super::book::{AddressBook, Roster};
use super::directory::SharedDirectory;
use crate::storage::json_file::{self, JsonFileError};
use crate::storage::snapshots::applied_of;
use crate::{Addresses, Bootstrap, WireError};

const FILE_NAME: &str = "addresses.json";
const FORMAT: u32 = 1;
/// The size limit of the file. One member takes at most 2 KB.
const BYTES_MAX: usize = 1 << 20;
const IF_DAMAGED: &str = ", or remove it. To change addresses, use `epochd move`";

/// Why `addresses.json` cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum AddressFileError {
    #[error(transparent)]
    File(#[from] JsonFileError),
    #[error("{} has format {found}, this version reads {FORMAT}: use the version that wrote it", .path.display())]
    Format { path: PathBuf, found: u32 },
    #[error("{} is of another cluster, or from before a restore: remove it", .0.display())]
    Foreign(PathBuf),
    #[error("the membership in the log does not decode: replace the node. {HOW_TO_REPLACE}")]
    Membership(#[from] WireError),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Contents {
    format: u32,
    incarnation: Incarnation,
    book: AddressBook,
}

/// A fuzz target. Returns whether the bytes are the JSON in `addresses.json`.
///
/// # Panics
/// Panics if the book does not survive being stored again.
#[doc(hidden)]
#[must_use]
pub fn fuzz_address_file(input: &[u8]) -> bool {
    let Ok(contents) = serde_json::from_slice::<Contents>(input) else {
        return false;
    };
    let again = serde_json::to_vec(&contents).and_then(|json| serde_json::from_slice(&json));
    assert!(again.is_ok_and(|again: Contents| again.book == contents.book));
    // Use the book as a starting node would.
    let directory = SharedDirectory::new(1, contents.book);
    let mut directory = directory.lock();
    directory.on_recovered(Roster::default());
    let own = directory.take_own();
    let moves = directory.proven_moves(true);
    assert!(moves.into_iter().all(|(node, to)| node == 1 && to == own));
    contents.format == FORMAT
}

/// The file, with what it held when it was last read or written.
#[derive(Debug, Clone)]
pub(crate) struct AddressFile {
    fs: Arc<dyn FileSystem>,
    pub(super) path: PathBuf,
    contents: Contents,
}

impl AddressFile {
    pub(crate) fn read(
        fs: Arc<dyn FileSystem>,
        folder: &Path,
        bootstrap: &Bootstrap,
    ) -> Result<Self, AddressFileError> {
        let path = folder.join(FILE_NAME);
        let stored = json_file::read(&*fs, &path, BYTES_MAX, IF_DAMAGED)?;
        let mut contents = stored.unwrap_or_else(|| Contents {
            format: FORMAT,
            incarnation: bootstrap.incarnation,
            book: AddressBook::default(),
        });
        if contents.format != FORMAT {
            let found = contents.format;
            return Err(AddressFileError::Format { path, found });
        }
        if contents.incarnation != bootstrap.incarnation {
            return Err(AddressFileError::Foreign(path));
        }
        if contents.book.recorded(bootstrap.node).is_none() {
            contents.book.introduce(&bootstrap.nodes);
        }
        Ok(Self { fs, path, contents })
    }

    pub(crate) fn directory(&self, me: NodeId) -> SharedDirectory {
        SharedDirectory::new(me, self.contents.book.clone())
    }

    /// Takes `book` as the contents to write. Returns whether they have changed.
    pub(super) fn update(&mut self, book: &AddressBook) -> bool {
        let has_changed = *book != self.contents.book;
        if has_changed {
            self.contents.book = book.clone();
        }
        has_changed
    }

    /// Writes the file durably. This call blocks.
    pub(super) fn write(&self) -> io::Result<()> {
        let json = serde_json::to_string_pretty(&self.contents)?;
        write_sealed(&*self.fs, &self.path, &json)
    }
}

/// The members' addresses, as a stopped node knows them.
#[derive(Debug)]
pub struct StoredAddresses {
    file: AddressFile,
    logged: Roster,
}

impl StoredAddresses {
    /// Reads the addresses from a data folder. `newest` describes the state at the end of the
    /// folder's log.
    pub fn read(
        folder: &Path,
        bootstrap: &Bootstrap,
        newest: Option<&SnapshotMeta>,
    ) -> Result<Self, AddressFileError> {
        Self::read_on(RealFs::shared(), folder, bootstrap, newest)
    }

    /// Like [`read`](Self::read), on any file system.
    pub fn read_on(
        fs: Arc<dyn FileSystem>,
        folder: &Path,
        bootstrap: &Bootstrap,
        newest: Option<&SnapshotMeta>,
    ) -> Result<Self, AddressFileError> {
        let mut file = AddressFile::read(fs, folder, bootstrap)?;
        let applied = newest.map(applied_of).transpose()?.unwrap_or_default();
        let logged = Roster::from(&applied.membership);
        file.contents.book.introduce(&logged.nodes);
        Ok(Self { file, logged })
    }

    /// Returns the addresses at which each member is expected, taking pending moves into account.
    pub fn members(&self) -> BTreeMap<NodeId, Addresses> {
        let book = &self.file.contents.book;
        let expected = book.records.keys().filter_map(|node| {
            let addresses = book.moved(*node).or(book.newest(*node, &self.logged))?;
            Some((*node, addresses.clone()))
        });
        expected.collect()
    }

    /// Whether the log's last membership lacks `node`. The node was then either removed, or added after
    /// that membership.
    pub fn is_unlisted(&self, node: NodeId) -> bool {
        !self.logged.nodes.is_empty() && !self.logged.nodes.contains_key(&node)
    }

    /// Stores moves durably, and returns the file's path. The caller holds the folder's lock.
    pub fn store_moves(
        mut self,
        moves: BTreeMap<NodeId, Addresses>,
    ) -> Result<PathBuf, AddressFileError> {
        for (node, addresses) in moves {
            let book = &mut self.file.contents.book;
            book.plan_move(node, addresses, &self.logged);
        }
        match self.file.write() {
            Ok(()) => Ok(self.file.path),
            Err(error) => Err(JsonFileError::Io(self.file.path, error).into()),
        }
    }
}
