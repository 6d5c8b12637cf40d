//! Opens an archive, and says what to do about one that fails its checks.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd as _;
use std::path::Path;

use epochd_history::ArchiveError;
use flate2::bufread::MultiGzDecoder;

use crate::exit::{CliError, CliResult};
use crate::files;

/// Opens an archive, or stdin for `-`.
pub(super) fn open(path: &Path) -> CliResult<File> {
    let opened = match path == Path::new("-") {
        true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        false => File::open(path),
    };
    opened.map_err(|error| files::unreadable("archive", path.display(), &error))
}

/// Returns a reader for an archive's text, and decompresses the text if it is in gzip format.
pub(super) fn text_of(file: File) -> io::Result<Box<dyn BufRead>> {
    // The first byte of gzip's magic number. No JSON text begins with this byte.
    const GZIP: u8 = 0x1f;
    let mut file = BufReader::new(file);
    Ok(match file.fill_buf()?.first() {
        Some(&GZIP) => Box::new(BufReader::new(MultiGzDecoder::new(file))),
        _ => Box::new(file),
    })
}

pub(super) fn failed(path: &Path, error: &ArchiveError) -> CliError {
    use ArchiveError as E;
    let next_step = match error {
        E::Unreadable(error) => return files::unreadable("archive", path.display(), error),
        E::Head(_) | E::Line { .. } => {
            "give each archive by itself, as `epochctl history export` wrote it"
        }
        E::Format(_) => "use a newer epochctl",
        E::Shortened { .. } | E::OtherChain(_) => {
            "give the archives oldest first. If you did, keep them as evidence of a rollback or forgery"
        }
        E::Forked(_) | E::OtherBackup(_) => {
            "keep the archives as evidence: the cluster's disks were rolled back, or keys were stolen"
        }
        E::Hole { .. } | E::Unrelated => {
            "add the missing archive, or verify the archives before this one separately"
        }
        E::TwoHolders { .. } => {
            "stop the old nodes, check what both holders wrote, and keep the archives as evidence. \
             If a grant ended in time, add the archive that has its end"
        }
        E::UnendedRival { .. } => {
            "stop the old nodes, and check what both holders wrote, or add the archive that has that \
             end. If the old nodes stopped before the new ones started, verify each log separately"
        }
        E::Rule { .. } => "keep it as evidence, and report it",
        _ => "do not rely on it",
    };
    CliError::local(format!("{}: {error}", path.display()), next_step)
}
