//! The file-system interface, so that tests can replace the disk with a simulation.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The file operations the store needs, and no others.
///
/// Contents are durable only after [`File::sync_data`] or [`File::sync_all`], and names only after
/// [`FileSystem::sync_folder`]. Only the owner can read or write the files, because the log holds
/// session secrets.
pub trait FileSystem: Debug + Send + Sync {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is none; otherwise any I/O error from the disk.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading only. This also works on a read-only mount.
    ///
    /// # Errors
    /// Fails like [`FileSystem::open`].
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path)
    }

    /// Creates an empty file for reading and writing.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if the name is taken; otherwise any I/O error from the
    /// disk.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Renames a file atomically within its folder, replacing any file of the new name.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Handles already open stay readable.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is none; otherwise any I/O error from the disk.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Returns the names of the files in a folder, in byte order. Names that are not UTF-8 are left
    /// out: the store never makes one.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such folder; otherwise any I/O error from the
    /// disk.
    fn list(&self, folder: &Path) -> io::Result<Vec<String>>;

    /// Creates a folder and any missing parents, durably. Succeeds if the folder exists.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    fn create_folder(&self, folder: &Path) -> io::Result<()>;

    /// Makes creations, renames and removals in a folder durable.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    fn sync_folder(&self, folder: &Path) -> io::Result<()>;

    /// Locks an existing folder exclusively, until the returned value is dropped or the
    /// process ends.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if it is already locked; otherwise any I/O error from the
    /// disk.
    fn lock_folder(&self, folder: &Path) -> io::Result<Box<dyn FolderHold>>;
}

/// An open file. All calls may be made from several threads at once.
pub trait File: Debug + Send + Sync {
    /// Reads up to `buffer.len()` bytes from `offset`. Returns 0 at the file's end.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`, growing the file as needed.
    ///
    /// # Errors
    /// Returns any I/O error from the disk. After an error, any part of `bytes` may have been
    /// written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// The file's length in bytes.
    ///
    /// # Errors
    /// Returns any I/O error from the disk.
    fn size(&self) -> io::Result<u64>;

    /// Makes the contents, and the length needed to read them back, durable.
    ///
    /// # Errors
    /// Returns any I/O error from the disk. After an error, written data may be lost even though it
    /// can still be read.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes contents and all attributes durable.
    ///
    /// # Errors
    /// Fails like [`File::sync_data`].
    fn sync_all(&self) -> io::Result<()>;
}

/// The lock that [`FileSystem::lock_folder`] returns. Dropping it unlocks the folder.
pub trait FolderHold: Debug + Send + Sync {}

/// Fills `buffer` from `offset`.
///
/// # Errors
/// [`io::ErrorKind::UnexpectedEof`] if the file ends first; otherwise any I/O error from the disk.
pub(crate) fn read_exact_at(
    file: &dyn File,
    mut buffer: &mut [u8],
    mut offset: u64,
) -> io::Result<()> {
    while !buffer.is_empty() {
        let count = file.read_at(buffer, offset)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        offset += count as u64;
        buffer = buffer.get_mut(count..).unwrap_or_default();
    }
    Ok(())
}

/// The folder that holds `path`. For a bare file name, that is the current directory.
pub(crate) fn folder_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}
