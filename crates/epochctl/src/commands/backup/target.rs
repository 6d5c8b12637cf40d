//! Where `backup save` writes: a new file, or stdout.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use crate::exit::{CliError, CliResult};
use crate::files;

#[derive(Debug)]
pub(super) enum BackupTarget<'a> {
    File(&'a Path),
    Stdout,
}

impl<'a> BackupTarget<'a> {
    /// Checks the target early, so that no node makes a backup that cannot be stored.
    pub(super) fn open(path: &'a Path) -> CliResult<Self> {
        if path == Path::new("/dev/stdout") {
            return Err(CliError::usage("/dev/stdout is not a new file", "give `-`"));
        }
        if path != Path::new("-") {
            // A dangling symbolic link also occupies the name.
            let writable = match path.symlink_metadata() {
                Ok(_taken) => Err(io::ErrorKind::AlreadyExists.into()),
                // Test the folder with a temporary file, and delete that file at once. If it were kept,
                // a signal during the download would leave it behind.
                Err(_) => files::temporary_for(path).map(drop),
            };
            return writable
                .map(|()| Self::File(path))
                .map_err(unwritable(path));
        }
        if io::stdout().is_terminal() {
            let message = "stdout is a terminal, and a backup is binary and secret";
            return Err(CliError::usage(message, "redirect it, or name a file"));
        }
        Ok(Self::Stdout)
    }

    pub(super) fn is_stdout(&self) -> bool {
        matches!(self, Self::Stdout)
    }

    pub(super) fn write(self, bytes: &[u8]) -> CliResult {
        match self {
            Self::File(path) => files::temporary_for(path)
                .and_then(|mut file| file.write_all(bytes).map(|()| file))
                .and_then(|file| files::persist_new(file, path))
                .map_err(unwritable(path)),
            // A closed pipe is an error here, unlike in other commands: the pipe's reader did not get
            // the whole backup.
            Self::Stdout => write_stdout(bytes).map_err(|error| {
                let message = format!("the backup on stdout is cut short: {error}");
                CliError::local(message, "discard it, and check where it goes")
            }),
        }
    }
}

fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    stdout.write_all(bytes)?;
    // A network file system may report a full disk only at the sync.
    if stdout.metadata()?.is_file() {
        stdout.sync_all()?;
    }
    Ok(())
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| files::unwritable(CliError::local, "backup", path, &error)
}
