//! Listing, copying and measuring data folders.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Returns every file under a folder, sorted. A missing folder counts as empty.
pub fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if !folder.exists() {
        return Ok(found);
    }
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Copies a folder recursively.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let target = to.join(path.file_name().context("a name")?);
        if path.is_dir() {
            copy(&path, &target)?;
        } else {
            fs::copy(&path, &target)?;
        }
    }
    Ok(())
}

/// Rolls the folder `to` back to the earlier copy `from`.
pub fn roll_back(from: &Path, to: &Path) -> Result<()> {
    fs::remove_dir_all(to)?;
    copy(from, to)
}

/// Returns the size of a folder that is in use. A file that is deleted meanwhile counts as empty.
pub fn bytes(folder: &Path) -> Result<u64> {
    let size = |file| fs::metadata(file).map_or(0, |metadata| metadata.len());
    Ok(files(folder)?.into_iter().map(size).sum())
}
