//! A scope's keys as a tree of folders and files.
//!
//! Invariant: a write adds only keys that a download can save as files beside the scope's other keys.
//! Earlier versions stored any [`Key`], so reads, deletes and replays still take every one.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::error::{ObjectError, ObjectResult};
use super::pointer::{Key, Objects};

/// The longest name of a file on common file systems.
const PART_BYTES_MAX: usize = 255;
const DRAFT: &str = ".epochd-";

/// A new name for an unfinished download's file or folder. [`Batch::add_folder`](super::Batch::add_folder)
/// leaves such names out, because a download that is killed cannot remove its draft.
#[must_use]
pub fn draft_name() -> String {
    format!("{DRAFT}{}", Uuid::new_v4().simple())
}

/// The Python package's drafts have 16 digits.
pub(super) fn is_draft(name: &str) -> bool {
    name.strip_prefix(DRAFT).is_some_and(|id| {
        matches!(id.len(), 16 | 32) && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// What the keys of a folder's files begin with: nothing, or a text that ends with a slash.
pub(super) fn folder_prefix(given: &str) -> String {
    match given.is_empty() || given.ends_with('/') {
        true => given.to_owned(),
        false => format!("{given}/"),
    }
}

/// Whether the text, as a path, stays below a folder, and is the only such text for its file.
pub(super) fn is_relative_path(text: &str) -> bool {
    text.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// The keys that begin with `start`, in order.
pub(super) fn keys_from<'a>(objects: &'a Objects, start: &'a str) -> impl Iterator<Item = &'a Key> {
    let following = objects.range(Key::bound(start)..).map(|(key, _)| key);
    following.take_while(move |key| key.as_str().starts_with(start))
}

/// Refuses a write whose keys could not all be saved as files, beside the `stored` ones.
pub(super) fn check_put<'a>(
    keys: impl Iterator<Item = &'a Key>,
    stored: &Objects,
) -> ObjectResult<()> {
    let keys = BTreeSet::from_iter(keys.map(Key::as_str));
    for key in &keys {
        if let Some(fault) = fault_of_path(key).or_else(|| conflict(key, &keys, stored)) {
            return Err(ObjectError::Invalid(format!(
                "nothing was written: the key {key:?} {fault}"
            )));
        }
    }
    Ok(())
}

fn fault_of_path(key: &str) -> Option<String> {
    let fault = if key.ends_with('/') {
        "ends with a slash, so it names a folder; add the object's name".to_owned()
    } else if !is_relative_path(key) {
        "has an empty part, `.` or `..`, so it cannot be saved as a file; write it as \"a/b\""
            .to_owned()
    } else if key.split('/').any(|part| part.len() > PART_BYTES_MAX) {
        format!(
            "has a part of more than {PART_BYTES_MAX} bytes, so it cannot be saved as a file; \
             shorten that part"
        )
    } else if key.split('/').any(is_draft) {
        "has the name of an unfinished download; leave that out".to_owned()
    } else {
        return None;
    };
    Some(fault)
}

/// Why `key` would make one path both a file and a folder.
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
    let prefix = folder_prefix(key);
    let below = keys_from(stored, &prefix).next()?;
    Some(format!(
        "is a folder, which holds {:?}; store the object below it, or delete the folder \
         recursively first",
        below.as_str()
    ))
}

/// The objects that a delete names.
#[derive(Debug, Clone, Copy)]
pub(super) enum Deletion<'a> {
    Keys(&'a [Key]),
    /// Each name's object, and all objects below it.
    Folders(&'a [&'a str]),
}

impl Deletion<'_> {
    /// The stored keys that go. A name without any is refused if it shows that the caller meant others.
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
                && let Some(fault) = misnamed(name, is_recursive, stored)
            {
                return Err(ObjectError::Invalid(format!(
                    "nothing was deleted: {name:?} {fault}"
                )));
            }
        }
        Ok(selected)
    }
}

/// Why a name that selects nothing must not pass for an object that is gone already.
fn misnamed(name: &str, is_recursive: bool, stored: &Objects) -> Option<String> {
    if let Some(below) = keys_from(stored, &folder_prefix(name)).next() {
        return Some(format!(
            "is a folder, which holds {:?}; delete it recursively, or name its objects",
            below.as_str()
        ));
    }
    if let Some((start, _)) = name.split_once('*')
        && keys_from(stored, start).next().is_some()
    {
        let fault =
            "is no key, and `*` is no wildcard; delete a folder recursively, or name its objects";
        return Some(fault.to_owned());
    }
    let path = name.strip_suffix('/').unwrap_or(name);
    (is_recursive && !name.is_empty() && !is_relative_path(path)).then(|| {
        "has an empty part, `.` or `..`; write the folder as \"a/b\", or as \"\" for all".to_owned()
    })
}
