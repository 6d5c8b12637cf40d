//! The file in which the steps of a pipeline pass a grant's handle on.
//!
//! Invariant: the file names the session before that session asks for the scope. So clean-up can
//! release the scope, whenever the first step dies. The handle replaces that line once the step has
//! succeeded, so that no later step can follow a first step that has not.
//!
//! Unlike other secret files, this one is replaced, because a pipeline finds the file of its earlier
//! run. A file with any other content is never replaced.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use epoch_core::{GRANT_HANDLE_BYTES_MAX, GrantHandle, SessionId, path_unless_secret};

use crate::exit::{CliError, CliResult};
use crate::files;

const WHAT: &str = "grant's handle";
const FIRST_STEP_PREFIX: &str = "epochd-first-step:";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PipelineState {
    /// The first step has begun in this session, and has not succeeded.
    FirstStep(SessionId),
    Detached(GrantHandle),
}

pub(crate) fn read(path: &Path) -> CliResult<PipelineState> {
    // The limit allows for UTF-16, with a byte-order mark and a line end.
    let bytes = files::read_file(path, WHAT, 2 * (GRANT_HANDLE_BYTES_MAX + 3))?;
    let unusable = |why: &dyn std::fmt::Display| {
        let message = format!("cannot use {}: {why}", path.display());
        CliError::usage(message, "give the file that `run --detach` wrote")
    };
    let text = epoch_core::decode_text(&bytes).map_err(|error| unusable(&error))?;
    match epoch_core::trimmed(&text).strip_prefix(FIRST_STEP_PREFIX) {
        Some(session) => (session.parse().map(PipelineState::FirstStep))
            .map_err(|_secret| unusable(&"it is damaged")),
        None => (text.parse().map(PipelineState::Detached)).map_err(|error| unusable(&error)),
    }
}

/// A handle's file, as a first step writes it.
#[derive(Debug)]
pub(crate) struct HandleFile {
    path: PathBuf,
    /// What this step has last found or written there.
    known: Mutex<Option<PipelineState>>,
}

impl HandleFile {
    /// Fails if the file cannot be written now. It leaves no file behind.
    pub(crate) fn open(path: &Path) -> CliResult<Self> {
        Ok(Self {
            known: Mutex::new(replaceable(path)?),
            path: path.into(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn known(&self) -> Option<PipelineState> {
        let known = self.known.lock();
        known.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the file atomically, unless another pipeline has written it. Only its owner can read it.
    pub(crate) fn write(&self, state: PipelineState) -> CliResult {
        // Check again, because the command may have changed the file too.
        let found = replaceable(&self.path)?;
        if found.is_some() && found != self.known() {
            let message = format!(
                "cannot write the {WHAT} to {}: another pipeline has written its own there",
                self.path.display()
            );
            return Err(CliError::local(message, "give each run a file of its own"));
        }
        let written = files::temporary_for(&self.path).and_then(|mut file| {
            match &state {
                PipelineState::FirstStep(session) => writeln!(file, "{FIRST_STEP_PREFIX}{session}"),
                PipelineState::Detached(handle) => writeln!(file, "{handle}"),
            }?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            Ok(())
        });
        written.map_err(|error| files::unwritable(CliError::local, WHAT, &self.path, &error))?;
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Some(state);
        Ok(())
    }
}

/// Returns the file's content, or fails if the file cannot or must not be replaced.
fn replaceable(path: &Path) -> CliResult<Option<PipelineState>> {
    let refused = |why: &str| {
        let message = format!(
            "cannot write the {WHAT} to {}: {why}",
            path_unless_secret(path)
        );
        Err(CliError::usage(message, "give the name of a new file"))
    };
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    // `file_name` skips a final `/` or `/.`, with which the path can only name a folder.
    if name.is_empty() || !path.as_os_str().as_encoded_bytes().ends_with(name) {
        return refused("that is not a file's name");
    }
    if path == Path::new("-") {
        return refused("stdout belongs to the command");
    }
    let content = match fs::symlink_metadata(path) {
        Ok(found) if !found.is_file() => return refused("it exists, and is not a regular file"),
        Ok(found) if found.len() > 0 => match read(path) {
            Ok(state) => Ok(Some(state)),
            Err(_other) => return refused("it exists, and does not contain a handle"),
        },
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(_) | Err(_) => Ok(None),
    };
    let probed = content.and_then(|content| files::temporary_for(path).map(|_probe| content));
    probed.map_err(|error| files::unwritable(CliError::usage, WHAT, path, &error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use epoch_core::Epoch;

    use super::*;
    use crate::testing::SESSION_ID;

    fn handle(epoch: u64) -> GrantHandle {
        let session = SESSION_ID.parse().unwrap();
        let epoch = Epoch::new(epoch).unwrap();
        GrantHandle::new(session, "a".parse().unwrap(), epoch, Vec::new(), 1)
    }

    #[test]
    fn an_empty_file_or_an_earlier_runs_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("grant");
        fs::write(&path, "").unwrap();
        for epoch in [1, 2] {
            let file = HandleFile::open(&path).unwrap();
            let first = PipelineState::FirstStep(handle(epoch).session_id());
            for state in [first, PipelineState::Detached(handle(epoch))] {
                file.write(state.clone()).unwrap();
                assert_eq!(read(&path).unwrap(), state);
            }
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn what_another_pipeline_has_written_meanwhile_stays() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("grant");
        let [first, second] = [(); 2].map(|()| HandleFile::open(&path).unwrap());
        first.write(PipelineState::Detached(handle(1))).unwrap();
        let error = second.write(PipelineState::Detached(handle(2)));
        assert!(error.unwrap_err().message.contains("another pipeline"));
        assert_eq!(read(&path).unwrap(), PipelineState::Detached(handle(1)));
    }

    #[test]
    fn another_file_a_link_a_folder_or_a_missing_folder_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        fs::write(path("notes"), "keep me").unwrap();
        symlink("nothing", path("link")).unwrap();
        for name in ["notes", "link", "", "new/", "new/.", "new/grant", "notes/x"] {
            assert!(HandleFile::open(&path(name)).is_err(), "{name}");
        }
    }

    #[test]
    fn a_handle_in_place_of_its_file_is_not_shown() {
        let text = handle(1).to_string();
        let error = read(Path::new(&text)).unwrap_err();
        assert!(!error.text().contains(&text), "{error:?}");
    }
}
