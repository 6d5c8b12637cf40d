//! Reads files up to a size limit, and creates secret files. A secret file is never overwritten, and
//! only its owner can read it.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::Path;

use epoch_core::TextKind;
use tempfile::NamedTempFile;

use crate::exit::{CliError, CliResult};

/// Reads a file's exact bytes. `what` names its contents in errors.
pub(crate) fn read_file(path: &Path, what: &str, bytes_max: usize) -> CliResult<Vec<u8>> {
    let bytes = File::open(path).and_then(|file| read(file, bytes_max));
    bytes.map_err(|error| unreadable(what, epoch_core::path_unless_secret(path), &error))
}

/// Reads the exact bytes of stdin.
pub(crate) fn read_stdin(what: &str, bytes_max: usize) -> CliResult<Vec<u8>> {
    read(io::stdin(), bytes_max).map_err(|error| unreadable(what, "stdin", &error))
}

/// Reads text. `given` is `-` for stdin, or a file's name with or without `@` before it. Input beyond
/// a limit is not read, and the result is then longer than `bytes_max`.
pub(crate) fn read_named(given: &str, what: &str, bytes_max: usize) -> CliResult<String> {
    let (name, bytes) = read_encoded(given, what, bytes_max)?;
    let text = epoch_core::decode_text(&bytes).map_err(|error| {
        let message = format!("cannot read the {what} from {name}: {error}");
        CliError::usage(message, "then try again")
    })?;
    Ok(text.into_owned())
}

/// Like [`read_named`], for a PEM file, whose comments may have any encoding.
pub(crate) fn read_pem(given: &str, what: &str, bytes_max: usize) -> CliResult<String> {
    let (_, bytes) = read_encoded(given, what, bytes_max)?;
    Ok(epoch_core::decode_text_lossy(&bytes).into_owned())
}

/// Returns the source's name, and its bytes.
fn read_encoded<'a>(given: &'a str, what: &str, bytes_max: usize) -> CliResult<(&'a str, Vec<u8>)> {
    // The limit allows for UTF-16, with a byte-order mark and a line end.
    let encoded_max = 2 * (bytes_max + 2);
    Ok(match given.trim_prefix('@') {
        "-" => ("stdin", read_stdin(what, encoded_max)?),
        file => (file, read_file(Path::new(file), what, encoded_max)?),
    })
}

/// Returns `given` itself, or the text of stdin if `given` is `-`, or a file's text if it is `@FILE`.
pub(crate) fn read_text(given: &str, what: &str, bytes_max: usize) -> CliResult<String> {
    let text = if given == "-" || given.starts_with('@') {
        read_named(given, what, bytes_max)?
    } else if given.len() < 256 && Path::new(given).is_file() {
        // Signed texts are hundreds of bytes long. So if the argument is short and is a file's name,
        // the user forgot the `@`.
        let message = format!("{given:?} is a file, and not the {what} itself");
        return Err(CliError::usage(message, format!("give @{given}")));
    } else {
        given.into()
    };
    Ok(epoch_core::trimmed(&text).to_owned())
}

pub(crate) fn read_certificate(given: &str) -> CliResult<String> {
    read_text(given, "certificate", TextKind::Certificate.bytes_max())
}

/// Reads at most `bytes_max` + 2 bytes. One extra byte allows for a line end, and the other reveals
/// input that is too long.
pub(crate) fn read(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 2).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn unreadable(what: &str, name: impl Display, error: &io::Error) -> CliError {
    let message = format!("cannot read the {what} from {name}: {error}");
    CliError::usage(message, "check its name and permissions")
}

/// Durably writes a new file that only its owner can read. Never overwrites a file.
pub(crate) fn create_secret(path: &Path, what: &str, content: &str) -> CliResult {
    let created = temporary_for(path).and_then(|mut file| {
        file.write_all(content.as_bytes())?;
        persist_new(file, path)
    });
    created.map_err(|error| unwritable(CliError::usage, what, path, &error))
}

/// Creates a temporary file in the folder of `path`. Its mode is 0600, whatever the umask is.
pub(crate) fn temporary_for(path: &Path) -> io::Result<NamedTempFile> {
    NamedTempFile::new_in(folder_of(path))
}

/// Syncs `file` and durably renames it to `path`, unless that exists.
pub(crate) fn persist_new(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    File::open(folder_of(path))?.sync_all()
}

fn folder_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Returns the error for a new file that could not be written. `kind` decides its exit code.
pub(crate) fn unwritable(
    kind: fn(String, &'static str) -> CliError,
    what: &str,
    path: &Path,
    error: &io::Error,
) -> CliError {
    let message = format!("cannot write the {what} to {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::AlreadyExists => kind(message, "give another name: it is never overwritten"),
        _ => kind(message, "check the folder and its space"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_secret_file_is_private_and_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        create_secret(&path, "key", "one").unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let refused = create_secret(&path, "key", "two").unwrap_err();
        assert!(refused.next_step.contains("never overwritten"));
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_a_pem_file_may_have_bytes_that_are_no_text() {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, b"Z\xfcrich\n-----BEGIN").unwrap();
        let name = file.path().to_str().unwrap();
        assert!(read_pem(name, "CA", 99).unwrap().ends_with("\n-----BEGIN"));
        assert!(read_named(name, "key set", 99).is_err());
    }

    #[test]
    fn reads_are_bounded() {
        assert_eq!(read_named("/dev/zero", "key", 10).unwrap().len(), 26);
        assert_eq!(read_text("@/dev/zero", "key", 10).unwrap().len(), 26);
        assert_eq!(read_text(" a\n", "key", 10).unwrap(), "a");
        assert!(read_named("/nowhere/key", "key", 10).is_err());
    }
}
