//! A scope's keys as a tree of folders and files.
//!
//! Invariant: the write of a folder adds only keys that a download of that folder can save as
//! files. A [`Key`] that the caller names is not restricted in this way, as in S3, since it is read
//! back by that name.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::error::{ObjectError, ObjectResult};
use super::key::{Key, folder_prefix, is_relative_path};
use super::pointer::Objects;

const DRAFT: &str = ".epochd-";

/// Returns a new name for an unfinished download's file or folder.
/// [`Batch::add_folder`](super::Batch::add_folder) leaves such names out, because a download that
/// is killed cannot remove its draft.
#[must_use]
pub fn draft_name() -> String {
    format!("{DRAFT}{}", Uuid::new_v4().simple())
}

/// Whether `name` is a draft's name. Its id has 32 hex digits, or 16 if the Python package made it.
pub(super) fn is_draft(name: &str) -> bool {
    name.strip_prefix(DRAFT).is_some_and(|id| {
        matches!(id.len(), 16 | 32) && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// The keys that begin with `start`, in order.
pub(super) fn keys_from<'a>(objects: &'a Objects, start: &'a str) -> impl Iterator<Item = &'a Key> {
    let following = objects.range(Key::bound(start)..).map(|(key, _)| key);
    following.take_while(move |key| key.as_str().starts_with(start))
}

/// Refuses a write if, within one of its `folders`, the same path would be both a file and a
/// folder.
pub(super) fn check_folders<'a>(
    folders: &[String],
    keys: impl Iterator<Item = &'a Key>,
    stored: &Objects,
) -> ObjectResult<()> {
    let keys: BTreeSet<_> = keys.map(Key::as_str).collect();
    for prefix in folders {
        for key in keys.iter().filter(|key| key.starts_with(prefix)) {
            if let Some(fault) = conflict(key, &keys, stored) {
                return Err(ObjectError::Invalid(format!(
                    "nothing was written: the key {key:?} {fault}"
                )));
            }
        }
    }
    Ok(())
}

/// If `key` would make the same path both a file and a folder, returns a description of that
/// conflict.
fn conflict(key: &str, written: &BTreeSet<&str>, stored: &Objects) -> Option<String> {
    for (end, _) in key.match_indices('/') {
        let folder = &key[..end];
        if written.contains(folder) {
            return Some(format!(
                "needs {folder:?} as a folder, which this write stores as an object; rename one"
            ));
        }
        if stored.contains_key(&Key::bound(folder)) {
            return Some(format!(
                "needs {folder:?} as a folder, which is an object; delete that object first"
            ));
        }
    }
    let as_folder = folder_prefix(key);
    let below = keys_from(stored, &as_folder).next()?;
    Some(format!(
        "is a folder, which holds {:?}; delete that folder recursively first",
        below.as_str()
    ))
}

/// The objects that a delete names.
#[derive(Debug, Clone, Copy)]
pub(super) enum Deletion<'a> {
    Keys(&'a [Key]),
    /// Selects the object with each of these names, and all objects below each name.
    Folders(&'a [&'a str]),
}

impl Deletion<'_> {
    /// Returns the stored keys to delete. A name that matches no key is refused if the caller
    /// evidently meant other keys.
    pub(super) fn select(self, stored: &Objects) -> ObjectResult<Vec<Key>> {
        let (names, is_recursive) = match self {
            Self::Keys(keys) => (keys.iter().map(Key::as_str).collect(), false),
            Self::Folders(names) => (names.to_vec(), true),
        };
        let mut selected = Vec::new();
        for name in names {
            let count_before = selected.len();
            selected.extend(Some(Key::bound(name)).filter(|key| stored.contains_key(key)));
            if is_recursive {
                selected.extend(keys_from(stored, &folder_prefix(name)).cloned());
            }
            if selected.len() == count_before
                && let Some(fault) = misnamed(name, stored)
            {
                return Err(ObjectError::Invalid(format!(
                    "nothing was deleted: {name:?} {fault}"
                )));
            }
        }
        Ok(selected)
    }
}

/// Examines a name that matches no key. If the name looks like a mistake, rather than an object
/// that is already gone, this returns the reason.
fn misnamed(name: &str, stored: &Objects) -> Option<String> {
    if let Some(below) = keys_from(stored, &folder_prefix(name)).next() {
        return Some(format!(
            "is a folder, which holds {:?}; delete it recursively, or name its objects",
            below.as_str()
        ));
    }
    let parts: Vec<_> = name
        .split('/')
        .filter(|part| is_relative_path(part))
        .collect();
    let plain = parts.join("/");
    let mut starts = [name, &plain]
        .into_iter()
        .filter_map(|text| text.split_once('*'));
    if starts.any(|(start, _)| keys_from(stored, start).next().is_some()) {
        let fault =
            "is no key, and `*` is no wildcard; delete a folder recursively, or name its objects";
        return Some(fault.to_owned());
    }
    let is_meant = stored.contains_key(&Key::bound(&plain))
        || keys_from(stored, &folder_prefix(&plain)).next().is_some();
    is_meant
        .then(|| format!("has an empty part, `.` or `..`, unlike the stored keys; write {plain:?}"))
}
