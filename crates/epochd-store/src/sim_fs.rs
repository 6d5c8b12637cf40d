//! An in-memory file system for tests. At a crash it loses what a real disk may lose.
//!
//! # What is durable
//!
//! - A file's contents are durable after [`File::sync_data`] or [`File::sync_all`]. At a power
//!   failure, each 512-byte sector of each unsynced write survives or is lost independently, and so
//!   does each growth of the file. So writes are torn and reordered. A surviving sector has the
//!   contents that it had after that write. A lost one has its earlier contents, or zeros.
//! - A name (create, rename, remove) is durable after [`FileSystem::sync_folder`]. At a power failure
//!   a random prefix of a folder's unsynced changes survives, as in a journal. A rename is atomic,
//!   but does not sync the contents: a renamed file may be empty.
//! - Folders are durable as soon as they are created.
//! - A failed sync makes some of the file's unsynced sectors durable and marks the others clean, as
//!   Linux does. They can still be read, and a later sync succeeds without writing them. Only
//!   writing them again helps.
//!
//! # Injecting faults
//!
//! Operations that change something are counted from 1: create, rename, remove, write, sync, folder
//! sync and folder creation. The n-th can fail ([`SimFs::fail_at`]) or crash the process
//! ([`SimFs::crash_at`]). [`SimFs::restart`] is the power failure. All random choices come from the
//! given seeds, so a run repeats exactly.

mod disk;
mod faults;
mod file;
mod random;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

pub use self::faults::{DiskFault, Repeat};
pub use self::random::SplitMix;

use self::disk::{Inode, SimDisk};
use self::faults::Injected;
use self::file::FileContents;
use crate::fs::{File, FileSystem, FolderHold};

/// A function that runs instead of [`File::sync_data`].
type SyncHook = dyn Fn(Arc<dyn File>) -> io::Result<()> + Send + Sync;

/// The simulated file system. Clones share one disk. After a restart, earlier handles fail every call.
#[derive(Clone)]
pub struct SimFs {
    disk: Arc<Mutex<SimDisk>>,
    sync_hook: Option<Arc<SyncHook>>,
}

impl std::fmt::Debug for SimFs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimFs")
    }
}

impl SimFs {
    /// An empty file system. The seed decides how much of a failed write is written.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with(SimDisk::new(seed))
    }

    fn with(disk: SimDisk) -> Self {
        Self {
            disk: Arc::new(Mutex::new(disk)),
            sync_hook: None,
        }
    }

    /// This file system as a shared trait object.
    #[must_use]
    pub fn shared(&self) -> Arc<dyn FileSystem> {
        Arc::new(self.clone())
    }

    /// Like [`Self::shared`], but `hook` runs instead of each [`File::sync_data`]. It can do the
    /// real sync with [`File::sync_all`].
    #[must_use]
    pub fn with_sync_hook(
        &self,
        hook: impl Fn(Arc<dyn File>) -> io::Result<()> + Send + Sync + 'static,
    ) -> Arc<dyn FileSystem> {
        let mut hooked = self.clone();
        hooked.sync_hook = Some(Arc::new(hook));
        Arc::new(hooked)
    }

    /// How many changing operations have begun.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.disk().faults.operations
    }

    /// Fails the `count`-th changing operation from now, 1 being the next. A failed write may have
    /// written any prefix of its bytes. Replaces an earlier plan.
    pub fn fail_at(&self, count: u64, fault: DiskFault, repeat: Repeat) {
        let plan = &mut self.disk().faults;
        plan.fail = Some((plan.operations + count, fault, repeat));
    }

    /// Crashes the process at the `count`-th changing operation from now, 1 being the next. That
    /// operation may take effect, and a write may do so in part. It returns an error, and so does
    /// every later call, reads included. Replaces an earlier plan.
    pub fn crash_at(&self, count: u64) {
        let plan = &mut self.disk().faults;
        plan.crash = Some(plan.operations + count);
    }

    /// Whether the process has ended, by [`Self::crash_at`] or a restart.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.disk().faults.is_dead
    }

    /// From now on, every `every`-th file or folder sync does nothing and reports success, also
    /// after restarts. 0 turns this off.
    pub fn skip_syncs(&self, every: u64) {
        let plan = &mut self.disk().faults;
        plan.skip_every = every;
        plan.syncs = 0;
    }

    /// Cuts the power, and returns the file system that the next process finds. `seed` decides which
    /// unsynced changes are lost; one disk can be restarted with several seeds. The previous process
    /// is dead from now on. Planned failures and crashes do not carry over.
    #[must_use]
    pub fn restart(&self, seed: u64) -> Self {
        Self::with(self.disk().after_power_failure(seed))
    }

    /// Like [`Self::restart`], but the power stays on: unsynced changes survive, still unsynced.
    /// The files move to the result, so `self` has none afterwards.
    #[must_use]
    pub fn restart_process(&self) -> Self {
        Self::with(self.disk().after_process_end())
    }

    /// All files, in order of their paths.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.disk().paths()
    }

    /// A file's contents as a process would read them.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(self.disk().find(path)?.lock().live().to_vec())
    }

    /// Damages a file: writes `bytes` at `offset` and syncs the file. Like the next three calls,
    /// this is not counted as an operation, and planned faults do not affect it.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let contents = self.disk().find(path)?;
        let mut contents = contents.lock();
        contents.write(offset, bytes)?;
        contents.sync();
        Ok(())
    }

    /// Damages a file: cuts it, or grows it with zeros.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        self.disk().find(path)?.lock().resize(length)
    }

    /// Damages a folder: durably creates or replaces a file.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such folder.
    pub fn put(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut contents = FileContents::default();
        contents.write(0, bytes)?;
        contents.sync();
        self.disk().replace(path, Some(contents))
    }

    /// Damages a folder: durably removes a file.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn lose(&self, path: &Path) -> io::Result<()> {
        self.disk().find(path)?;
        self.disk().replace(path, None)
    }

    fn disk(&self) -> MutexGuard<'_, SimDisk> {
        self.disk.lock()
    }

    /// The disk, unless the process is dead.
    fn live_disk(&self) -> io::Result<MutexGuard<'_, SimDisk>> {
        let disk = self.disk();
        disk.faults.check_alive()?;
        Ok(disk)
    }

    fn handle(&self, inode: Inode) -> Arc<dyn File> {
        let fs = self.clone();
        Arc::new(SimFile { fs, inode })
    }
}

impl FileSystem for SimFs {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.handle(self.live_disk()?.find(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(self.handle(self.disk().change(|disk| disk.create(path))?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk().change(|disk| disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk().change(|disk| disk.remove(path))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        Ok(self.live_disk()?.folder(folder)?.names())
    }

    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        let mut disk = self.live_disk()?;
        if disk.folder(folder).is_ok() {
            return Ok(());
        }
        disk.change(|disk| {
            disk.create_folder(folder);
            Ok(())
        })
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.disk().change(|disk| {
            if !disk.faults.skips_sync() {
                disk.folder(folder)?.sync();
            }
            Ok(())
        })
    }

    fn lock_folder(&self, folder: &Path) -> io::Result<Box<dyn FolderHold>> {
        let mut disk = self.live_disk()?;
        if std::mem::replace(&mut disk.folder(folder)?.is_locked, true) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimFolderLock {
            fs: self.clone(),
            folder: folder.to_path_buf(),
        }))
    }
}

#[derive(Debug)]
struct SimFolderLock {
    fs: SimFs,
    folder: PathBuf,
}

impl FolderHold for SimFolderLock {}

impl Drop for SimFolderLock {
    fn drop(&mut self) {
        // The lookup fails after a restart, because the folder has then moved to the next process's
        // disk.
        if let Ok(folder) = self.fs.disk().folder(&self.folder) {
            folder.is_locked = false;
        }
    }
}

#[derive(Debug)]
struct SimFile {
    fs: SimFs,
    inode: Inode,
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let _disk = self.fs.live_disk()?;
        Ok(self.inode.lock().read(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut disk = self.fs.disk();
        let mut contents = self.inode.lock();
        match disk.faults.next()? {
            Injected::Nothing => contents.write(offset, bytes),
            Injected::Error(error) | Injected::Crash(error) => {
                let part = disk.random.up_to(bytes.len());
                contents.write(offset, bytes.get(..part).unwrap_or_default())?;
                Err(error)
            }
        }
    }

    fn size(&self) -> io::Result<u64> {
        let _disk = self.fs.live_disk()?;
        Ok(self.inode.lock().live().len() as u64)
    }

    fn sync_data(&self) -> io::Result<()> {
        match &self.fs.sync_hook {
            Some(hook) => hook(self.fs.handle(self.inode.clone())),
            None => self.sync_all(),
        }
    }

    fn sync_all(&self) -> io::Result<()> {
        let mut disk = self.fs.disk();
        let mut contents = self.inode.lock();
        match disk.faults.next()? {
            Injected::Nothing if disk.faults.skips_sync() => Ok(()),
            Injected::Nothing => {
                contents.sync();
                Ok(())
            }
            Injected::Error(error) => {
                contents.sync_partly(&mut disk.random);
                Err(error)
            }
            Injected::Crash(error) => {
                if disk.random.coin() {
                    contents.sync();
                }
                Err(error)
            }
        }
    }
}
