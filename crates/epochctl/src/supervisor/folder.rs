//! The files through which `run` and its command communicate.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use epoch_client::Grant;
use tempfile::{NamedTempFile, TempDir};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::supervisor::lease_deadline::LeaseDeadline;
use crate::supervisor::open_calls;

/// How often the certificate is replaced. A database that has failed over accepts only a
/// certificate issued after the failover. The command cannot request one, because it does not know
/// the session's id.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(15);

/// The file that the watchdog keeps locked.
const LOCK: &str = "lock";

/// A temporary folder that only its owner can read. Certificate and lease are replaced atomically, so
/// a reader never sees a partial text.
#[derive(Debug)]
pub(crate) struct RunFolder {
    /// Removes the folder when dropped.
    _folder: TempDir,
    /// A file that stays locked until this process ends, however it ends.
    _lock: Option<File>,
    pub(crate) files: RunFiles,
    first: RunFileValues,
}

#[derive(Debug, Clone)]
pub(crate) struct RunFiles {
    /// The newest certificate.
    pub(crate) certificate: PathBuf,
    /// The trust bundles that verify the certificate. The file is empty at first and is rewritten
    /// in place, so readers must retry.
    pub(crate) bundles: PathBuf,
    /// The file that says until when the scope is held.
    pub(crate) lease: PathBuf,
    /// The file that the command touches to report progress.
    pub(crate) progress: PathBuf,
}

/// The contents of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RunFileValues {
    certificate: Arc<str>,
    deadline: LeaseDeadline,
}

impl RunFileValues {
    fn of(grant: &Grant) -> Self {
        Self {
            certificate: grant.certificate(),
            deadline: LeaseDeadline::of(grant),
        }
    }
}

impl RunFolder {
    /// How often the files are updated. This is as often as the shortest possible lease is renewed.
    pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

    /// Creates the folder, with the grant's certificate and lease.
    pub(crate) fn new(grant: &Grant) -> io::Result<Self> {
        Self::with(RunFileValues::of(grant))
    }

    fn with(first: RunFileValues) -> io::Result<Self> {
        let folder = private_folder()?;
        let files = RunFiles {
            certificate: folder.path().join("certificate"),
            bundles: folder.path().join("bundles"),
            lease: folder.path().join("lease"),
            progress: folder.path().join("progress"),
        };
        replace(&files.certificate, &first.certificate)?;
        replace(&files.lease, &first.deadline.to_text())?;
        File::create_new(&files.progress)?;
        File::create_new(&files.bundles)?;
        open_calls::create_folder(&files.lease)?;
        let lock = lock(&folder.path().join(LOCK));
        Ok(Self {
            _folder: folder,
            _lock: lock,
            files,
            first,
        })
    }

    /// Replaces the text of the file with the trust bundles.
    pub(crate) async fn write_bundles(&self, text: String) -> io::Result<()> {
        let path = self.files.bundles.clone();
        // Do not create the file: after a short command, that would race with the folder's removal.
        let write = move || {
            let mut file = File::options().write(true).truncate(true).open(path)?;
            file.write_all(text.as_bytes())
        };
        spawn_blocking(write).await?
    }

    /// Keeps the files up to date, and reports the command's progress to the session.
    ///
    /// Failed writes are retried. `on_failure` gets the first error of each series, and must not block.
    pub(crate) async fn keep_current(
        &self,
        grant: &Grant,
        mut on_failure: impl FnMut(&io::Error),
    ) -> ! {
        let mut written = self.first.clone();
        let mut progress_time = None;
        let mut was_failing = false;
        loop {
            let epoch = grant.epoch();
            let newest = RunFileValues::of(grant);
            let files = self.files.clone();
            // Write on another thread, so that a hanging file system cannot keep a command alive
            // after the loss of its grant.
            let updating = spawn_blocking(move || {
                let updated = files.update(newest, &mut written);
                (written, files.progress_time(), updated)
            });
            let Ok((now_written, new_progress_time, updated)) = updating.await else {
                // The runtime is shutting down.
                std::future::pending::<!>().await;
            };
            written = now_written;
            if new_progress_time != progress_time {
                progress_time = new_progress_time;
                grant.session().progress();
            }
            if !was_failing && let Err(error) = &updated {
                on_failure(error);
            }
            was_failing = updated.is_err();
            let is_lost = grant.is_lost();
            tokio::select! {
                () = sleep(Self::POLL_INTERVAL) => {}
                _moved_or_lost = grant.moved_above(epoch), if !is_lost => {}
            }
        }
    }
}

/// Gives the grant a fresh certificate from time to time, which `keep_current` then writes.
pub(crate) async fn refresh_certificate(grant: &Grant) -> ! {
    loop {
        sleep(CERTIFICATE_INTERVAL).await;
        // Ignore errors: the old certificate stays valid, and the supervisor handles a loss.
        drop(grant.certify().await);
    }
}

impl RunFiles {
    /// Writes what has changed, and records each successful write in `written`.
    fn update(&self, newest: RunFileValues, written: &mut RunFileValues) -> io::Result<()> {
        // Write the lease first, because a nearly full disk may still have room for it.
        if newest.deadline.replaces(written.deadline) {
            replace(&self.lease, &newest.deadline.to_text())?;
            written.deadline = newest.deadline;
        }
        if newest.certificate != written.certificate {
            replace(&self.certificate, &newest.certificate)?;
            written.certificate = newest.certificate;
        }
        Ok(())
    }

    /// When the command last reported progress.
    fn progress_time(&self) -> Option<SystemTime> {
        fs::metadata(&self.progress).ok()?.modified().ok()
    }
}

/// Creates a folder for temporary files. In a container with a read-only root, only `/dev/shm` has room
/// for one.
fn private_folder() -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    let private = builder
        .prefix("epoch-")
        .permissions(Permissions::from_mode(0o700));
    let in_memory = |error| private.tempdir_in("/dev/shm").or(Err(error));
    private.tempdir().or_else(in_memory)
}

/// Creates and locks the file. If the file system has no locks, the file is removed again, and `held`
/// relies on the lease's deadline alone.
fn lock(path: &Path) -> Option<File> {
    let file = File::create_new(path).ok()?;
    let locked = file.lock().inspect_err(|_| drop(fs::remove_file(path)));
    locked.ok().map(|()| file)
}

/// Whether the watchdog that wrote a lease file was killed. If so, nobody renews that lease or would
/// notice a revoke.
pub(crate) fn is_abandoned(lease: &Path) -> bool {
    let lock = File::open(lease.with_file_name(LOCK));
    lock.is_ok_and(|lock| lock.try_lock_shared().is_ok())
}

/// Replaces a file atomically. Its mode is 0600, whatever the umask.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(text.as_bytes())?;
    file.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(certificate: &str, deadline_ms: u64) -> RunFileValues {
        RunFileValues {
            certificate: certificate.into(),
            deadline: LeaseDeadline(deadline_ms),
        }
    }

    #[test]
    fn the_files_are_private_updated_and_removed_at_the_end() {
        let folder = RunFolder::with(content("one", 5_000)).unwrap();
        let files = folder.files.clone();
        let read = |path| fs::read_to_string(path).unwrap();
        let mut written = folder.first.clone();
        for (certificate, deadline_ms) in [("one", 7_000), ("two", 7_000), ("three", 0)] {
            let newest = content(certificate, deadline_ms);
            files.update(newest.clone(), &mut written).unwrap();
            assert_eq!(written, newest);
            assert_eq!(read(&files.certificate), certificate);
            assert_eq!(read(&files.lease), newest.deadline.to_text());
        }
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&files.certificate), 0o600);
        let path = files.certificate.parent().unwrap();
        assert_eq!(mode(path), 0o700);
        drop(folder);
        assert!(!path.exists());
        // A failed write is not recorded, so it is tried again.
        assert!(files.update(content("four", 99), &mut written).is_err());
        assert_eq!(written, content("three", 0));
    }

    #[test]
    fn a_folder_is_abandoned_once_its_process_is_gone_but_not_if_locks_are_unsupported() {
        let folder = RunFolder::with(content("one", 5_000)).unwrap();
        let lease = folder.files.lease.clone();
        assert!(!is_abandoned(&lease));
        drop(folder._lock);
        assert!(is_abandoned(&lease));
        fs::remove_file(lease.with_file_name(LOCK)).unwrap();
        assert!(!is_abandoned(&lease));
    }
}
