//! The objects of one write, and the checks that come before any upload.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::Serialize;

use super::error::{ObjectError, ObjectResult};
use super::key::{Key, folder_prefix};
use super::limits::BATCH_OBJECTS_MAX;
use super::progress::Progress;
use super::source::{Source, SourceFile, Sources, unreadable};
use super::tree::is_draft;

/// Objects for [`put_many`](super::ObjectGuard::put_many), which stores all of them or none. Nothing is
/// read or checked before that call.
#[derive(Debug, Default)]
pub struct Batch {
    parts: Vec<Part>,
    progress: Progress,
}

/// How a symbolic link within a folder is treated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Symlinks {
    /// The write is refused. A link can lead to files that were never meant to leave the host.
    #[default]
    Refuse,
    /// The link's target is stored under the link's name. A broken link or a loop refuses the
    /// write.
    Follow,
}

/// A batch that took effect, now or before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AcceptedBatch {
    /// The scope's revision after the write.
    pub revision: u64,
    /// True if the intent had taken effect before.
    pub replayed: bool,
    /// How many objects the batch has.
    pub objects: u64,
    /// The objects' total size, in bytes.
    pub bytes: u64,
}

#[derive(Debug)]
enum Part {
    Bytes(Key, Bytes),
    File(Key, PathBuf),
    Folder(String, PathBuf, Symlinks),
}

impl Batch {
    /// An empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds bytes in memory.
    pub fn add_bytes(&mut self, key: Key, bytes: impl Into<Bytes>) {
        self.parts.push(Part::Bytes(key, bytes.into()));
    }

    /// Adds a regular file, or the one that a link leads to.
    pub fn add_file(&mut self, key: Key, path: impl Into<PathBuf>) {
        self.parts.push(Part::File(key, path.into()));
    }

    /// Adds each file below a folder as `PREFIX/PATH`, or as `PATH` if the prefix is empty. Empty
    /// folders and the [drafts](super::draft_name) of downloads are skipped. The write is refused
    /// if the folder has a special file, a name that is not a valid [`Key`], or no file at all. It
    /// is also refused if it has a file where the scope has a folder, or the reverse, because no
    /// download could save both.
    pub fn add_folder(&mut self, prefix: &str, path: impl Into<PathBuf>, symlinks: Symlinks) {
        let folder = Part::Folder(folder_prefix(prefix), path.into(), symlinks);
        self.parts.push(folder);
    }

    /// Makes the write call `report` after each step, with the number of bytes read in that step.
    pub fn on_progress(&mut self, report: impl Fn(u64) + Send + Sync + 'static) {
        self.progress = Progress::new(report);
    }

    /// The prefixes of the batch's folders.
    pub(super) fn folders(&self) -> Vec<String> {
        let prefix = |part: &Part| match part {
            Part::Folder(prefix, ..) => Some(prefix.clone()),
            Part::Bytes(..) | Part::File(..) => None,
        };
        self.parts.iter().filter_map(prefix).collect()
    }

    /// Finds and checks all files. It blocks.
    pub(super) fn resolve(self) -> ObjectResult<(Sources, Progress)> {
        let mut found = FoundSources {
            sources: BTreeMap::new(),
            progress: self.progress,
        };
        for part in self.parts {
            match part {
                Part::Bytes(key, bytes) => found.add(key, Source::Bytes(bytes))?,
                Part::File(key, path) => found.add_file(key, path)?,
                Part::Folder(prefix, path, symlinks) => found.add_tree(&prefix, &path, symlinks)?,
            }
        }
        Ok((found.sources, found.progress))
    }
}

struct FoundSources {
    sources: Sources,
    progress: Progress,
}

impl FoundSources {
    fn add(&mut self, key: Key, source: Source) -> ObjectResult<()> {
        self.progress.report(0);
        let is_full = self.sources.len() == BATCH_OBJECTS_MAX;
        match self.sources.entry(key) {
            Entry::Occupied(taken) => Err(ObjectError::Invalid(format!(
                "the write has the key {:?} twice; give each object a key of its own",
                taken.key().as_str()
            ))),
            Entry::Vacant(_) if is_full => Err(ObjectError::TooManyObjects),
            Entry::Vacant(free) => {
                free.insert(source);
                Ok(())
            }
        }
    }

    fn add_file(&mut self, key: Key, path: PathBuf) -> ObjectResult<()> {
        self.add(key, Source::File(SourceFile::find(path)?))
    }

    fn add_tree(&mut self, prefix: &str, root: &Path, symlinks: Symlinks) -> ObjectResult<()> {
        let count_before = self.sources.len();
        // Each folder with its prefix, and with the device and inode of all folders above it.
        let mut folders = vec![(root.to_owned(), prefix.to_owned(), Vec::new())];
        while let Some((folder, prefix, mut above)) = folders.pop() {
            let failed = |error| unreadable(&folder, &error);
            let metadata = fs::metadata(&folder).map_err(failed)?;
            let identity = (metadata.dev(), metadata.ino());
            if above.contains(&identity) {
                return Err(refused(&folder, "leads to a folder above it; remove it"));
            }
            above.push(identity);
            for entry in fs::read_dir(&folder).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let path = entry.path();
                let Ok(name) = entry.file_name().into_string() else {
                    return Err(refused(&path, "has a name that is not UTF-8; rename it"));
                };
                if is_draft(&name) {
                    continue;
                }
                let kind = entry.file_type().map_err(failed)?;
                if kind.is_symlink() && symlinks == Symlinks::Refuse {
                    let fault = "is a symbolic link; remove it, or ask to follow symlinks";
                    return Err(refused(&path, fault));
                }
                if kind.is_dir() || (kind.is_symlink() && path.is_dir()) {
                    folders.push((path, format!("{prefix}{name}/"), above.clone()));
                    continue;
                }
                let key = Key::below(&prefix, &name)
                    .map_err(|error| refused(&path, &format!("cannot be stored: {error}")))?;
                self.add_file(key, path)?;
            }
        }
        if self.sources.len() == count_before {
            // Refuse an empty folder, because it may be a volume that is not mounted.
            return Err(refused(root, "has no files; check the path"));
        }
        Ok(())
    }
}

fn refused(path: &Path, fault: &str) -> ObjectError {
    ObjectError::Invalid(format!("{path:?} {fault}"))
}
