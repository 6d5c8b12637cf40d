//! Small files that are replaced atomically, such as seeds and keys.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use crate::fs::{File, FileSystem, folder_of, read_exact_at};

/// The suffix of a file that is not complete yet. If such a file exists at start-up, a crash has
/// left it behind, and its write was never acknowledged.
pub const TEMP_SUFFIX: &str = ".tmp";

/// Replaces the file `path` atomically and durably: after a crash it has the old contents or the new
/// ones, and once this returns, the new ones. Only the owner can read or write it.
///
/// # Errors
/// Returns any I/O error from the disk, or [`io::ErrorKind::InvalidInput`] if `path` does not name
/// a file in a folder.
pub fn write_durably(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> io::Result<()> {
    match fs.remove(&temp_path(path)?) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => create_durably(fs, path, bytes).map(drop),
    }
}

/// Like [`write_durably`], for callers that know that no temporary file is left over. Returns the
/// open file.
pub(crate) fn create_durably(
    fs: &dyn FileSystem,
    path: &Path,
    bytes: &[u8],
) -> io::Result<Arc<dyn File>> {
    let temp = temp_path(path)?;
    let file = fs.create(&temp)?;
    file.write_at(bytes, 0)?;
    file.sync_all()?;
    fs.rename(&temp, path)?;
    fs.sync_folder(folder_of(path))?;
    Ok(file)
}

/// Reads the whole file `path`.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] if there is none; [`io::ErrorKind::FileTooLarge`] if it has more
/// than `max_bytes`, so that a wrong path cannot fill the memory; otherwise any I/O error from the
/// disk.
pub fn read_bounded(fs: &dyn FileSystem, path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let file = fs.open_to_read(path)?;
    match usize::try_from(file.size()?) {
        Ok(length) if length <= max_bytes => {
            let mut bytes = vec![0; length];
            read_exact_at(file.as_ref(), &mut bytes, 0)?;
            Ok(bytes)
        }
        Ok(_) | Err(_) => Err(io::ErrorKind::FileTooLarge.into()),
    }
}

/// Like [`write_durably`], but appends a last line that holds the text's hash, so that
/// [`read_sealed`] detects any change. The line is a JSON string, so a JSON file stays a sequence
/// of JSON texts.
///
/// # Errors
/// Fails like [`write_durably`].
pub fn write_sealed(fs: &dyn FileSystem, path: &Path, text: &str) -> io::Result<()> {
    write_durably(fs, path, format!("{text}\n{}\n", seal(text)).as_bytes())
}

/// Reads what [`write_sealed`] wrote.
///
/// # Errors
/// Fails like [`read_bounded`], or with [`io::ErrorKind::InvalidData`] if the text does not match
/// its hash.
pub fn read_sealed(fs: &dyn FileSystem, path: &Path, max_bytes: usize) -> io::Result<String> {
    let whole = String::from_utf8(read_bounded(fs, path, max_bytes)?).unwrap_or_default();
    let lines = whole.strip_suffix('\n').unwrap_or_default();
    match lines.rsplit_once('\n') {
        Some((text, found)) if found == seal(text) => Ok(text.to_owned()),
        Some(_) | None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "its contents do not match the hash in its last line",
        )),
    }
}

fn seal(text: &str) -> String {
    let digest = Sha256::digest(text.as_bytes());
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("\"sha256:{hex}\"")
}

pub(crate) fn temp_path(path: &Path) -> io::Result<PathBuf> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let mut name = name.to_os_string();
    name.push(TEMP_SUFFIX);
    Ok(path.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::RealFs;

    #[test]
    fn a_file_is_replaced_whole_and_private_and_read_within_a_bound() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        std::fs::write(folder.path().join("key.tmp"), "left over").unwrap();
        write_durably(&RealFs, &path, b"first and longer").unwrap();
        write_durably(&RealFs, &path, b"second").unwrap();
        assert_eq!(read_bounded(&RealFs, &path, 6).unwrap(), b"second");
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(RealFs.list(folder.path()).unwrap(), ["key"]);
        let refused = |path: &Path| read_bounded(&RealFs, path, 5).unwrap_err().kind();
        assert_eq!(refused(&path), io::ErrorKind::FileTooLarge);
        assert_eq!(
            refused(&folder.path().join("none")),
            io::ErrorKind::NotFound
        );
    }

    #[test]
    fn any_change_of_a_sealed_file_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("peers");
        let text = "{\n  \"a\": 1\n}";
        write_sealed(&RealFs, &path, text).unwrap();
        assert_eq!(read_sealed(&RealFs, &path, 200).unwrap(), text);
        let good = std::fs::read(&path).unwrap();
        let refused = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read_sealed(&RealFs, &path, 200).unwrap_err().kind() == io::ErrorKind::InvalidData
        };
        for at in 0..good.len() {
            assert!(refused(&good[..at]), "cut at {at}");
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(refused(&bad), "bit {bit} of byte {at}");
            }
        }
    }
}
