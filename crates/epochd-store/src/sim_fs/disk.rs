//! Simulates the disk. It tracks the folders, and which of the file names in them are durable.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::faults::{FaultPlan, Injected};
use super::file::FileContents;
use super::random::SplitMix;

/// A file, shared by its names and open handles. Its lock is taken after the disk's, never before.
#[derive(Clone, Debug)]
pub(super) struct Inode(Arc<Mutex<FileContents>>);

impl Inode {
    fn new(contents: FileContents) -> Self {
        Self(Arc::new(Mutex::new(contents)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, FileContents> {
        self.0.lock()
    }
}

type FolderEntries = BTreeMap<String, Inode>;

#[derive(Clone, Debug)]
enum NameChange {
    Create(String, Inode),
    Rename(String, String),
    Remove(String),
}

impl NameChange {
    fn apply(&self, names: &mut FolderEntries) -> io::Result<()> {
        match self {
            Self::Create(name, file) => {
                names.insert(name.clone(), file.clone());
            }
            Self::Rename(from, to) => {
                let file = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
                names.insert(to.clone(), file);
            }
            Self::Remove(name) => drop(names.remove(name).ok_or(io::ErrorKind::NotFound)?),
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct SimFolder {
    live: FolderEntries,
    durable: FolderEntries,
    /// The changes from `durable` to `live`.
    pending: Vec<NameChange>,
    pub(super) is_locked: bool,
}

impl SimFolder {
    pub(super) fn names(&self) -> Vec<String> {
        self.live.keys().cloned().collect()
    }

    fn change(&mut self, change: NameChange) -> io::Result<()> {
        change.apply(&mut self.live)?;
        self.pending.push(change);
        Ok(())
    }

    pub(super) fn sync(&mut self) {
        self.durable = self.live.clone();
        self.pending.clear();
    }

    fn after_power_failure(&self, random: &mut SplitMix) -> Self {
        let mut names = self.durable.clone();
        for change in self.pending.iter().take(random.up_to(self.pending.len())) {
            // Cannot fail: the same changes were applied to `live` in this order.
            drop(change.apply(&mut names));
        }
        for file in names.values_mut() {
            let contents = file.lock().after_power_failure(random);
            *file = Inode::new(contents);
        }
        Self {
            live: names.clone(),
            durable: names,
            ..Self::default()
        }
    }
}

#[derive(Debug)]
pub(super) struct SimDisk {
    folders: BTreeMap<PathBuf, SimFolder>,
    pub(super) faults: FaultPlan,
    pub(super) random: SplitMix,
}

impl SimDisk {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            folders: BTreeMap::new(),
            faults: FaultPlan::default(),
            random: SplitMix::new(seed),
        }
    }

    /// Kills the process, and moves the files to a disk for the next one.
    pub(super) fn after_process_end(&mut self) -> Self {
        self.faults.is_dead = true;
        let mut folders = std::mem::take(&mut self.folders);
        for folder in folders.values_mut() {
            folder.is_locked = false;
        }
        Self {
            folders,
            faults: self.faults.after_restart(),
            random: self.random.clone(),
        }
    }

    /// Kills the process, and returns what a power failure leaves.
    pub(super) fn after_power_failure(&mut self, seed: u64) -> Self {
        self.faults.is_dead = true;
        let mut random = SplitMix::new(seed);
        let folders = self.folders.iter();
        let folders = folders
            .map(|(path, folder)| (path.clone(), folder.after_power_failure(&mut random)))
            .collect();
        Self {
            folders,
            faults: self.faults.after_restart(),
            random,
        }
    }

    /// Runs an atomic operation under the fault plan.
    pub(super) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        match self.faults.next()? {
            Injected::Nothing => change(self),
            Injected::Error(error) => Err(error),
            Injected::Crash(error) => {
                if self.random.coin() {
                    drop(change(self));
                }
                Err(error)
            }
        }
    }

    pub(super) fn folder(&mut self, path: &Path) -> io::Result<&mut SimFolder> {
        Ok(self.folders.get_mut(path).ok_or(io::ErrorKind::NotFound)?)
    }

    pub(super) fn create_folder(&mut self, path: &Path) {
        for folder in path.ancestors() {
            self.folders.entry(folder.to_path_buf()).or_default();
        }
    }

    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let in_folder = |(path, folder): (&PathBuf, &SimFolder)| -> Vec<PathBuf> {
            folder.live.keys().map(|name| path.join(name)).collect()
        };
        self.folders.iter().flat_map(in_folder).collect()
    }

    pub(super) fn find(&mut self, path: &Path) -> io::Result<Inode> {
        let (folder, name) = split(path)?;
        let file = self.folder(folder)?.live.get(&name).cloned();
        file.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn create(&mut self, path: &Path) -> io::Result<Inode> {
        let (folder, name) = split(path)?;
        let folder = self.folder(folder)?;
        if folder.live.contains_key(&name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = Inode::new(FileContents::default());
        folder.change(NameChange::Create(name, file.clone()))?;
        Ok(file)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let (folder, from) = split(from)?;
        let (to_folder, to) = split(to)?;
        if folder != to_folder {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.folder(folder)?.change(NameChange::Rename(from, to))
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (folder, name) = split(path)?;
        self.folder(folder)?.change(NameChange::Remove(name))
    }

    /// Durably replaces or removes a file, outside the fault plan.
    pub(super) fn replace(&mut self, path: &Path, with: Option<FileContents>) -> io::Result<()> {
        let (folder, name) = split(path)?;
        let folder = self.folder(folder)?;
        match with {
            Some(contents) => folder.live.insert(name, Inode::new(contents)),
            None => folder.live.remove(&name),
        };
        folder.sync();
        Ok(())
    }
}

/// A file's folder and its name there.
fn split(path: &Path) -> io::Result<(&Path, String)> {
    let name = path.file_name().and_then(|name| name.to_str());
    match (path.parent(), name) {
        (Some(folder), Some(name)) => Ok((folder, name.to_string())),
        (_, None) | (None, _) => Err(io::ErrorKind::InvalidInput.into()),
    }
}
