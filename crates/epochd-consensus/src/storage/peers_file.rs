//! `peers.json`: what rollback detection remembers across restarts.
//!
//! A verdict is written at once, and a new position within [`PEERS_WRITE_INTERVAL`]. No acknowledgement
//! waits for this file, which would cost each commit another flush. So after a crash, the positions in
//! the file can be behind the peers' real ones, but never ahead. This node may then miss a rollback,
//! but it never declares a healthy node lost.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use epochd_store::{FileSystem, HOW_TO_REPLACE, RealFs, write_sealed};

use crate::Host;
use crate::protocol::rollback::{FORMAT, Remembered};
use crate::shared_protocol::SharedProtocol;
use crate::storage::json_file::{self, JsonFileError};
use crate::timing::PEERS_WRITE_INTERVAL;

pub(crate) const PEERS_FILE: &str = "peers.json";
/// The size limit of the file. One peer takes about 300 bytes.
pub(crate) const PEERS_BYTES_MAX: usize = 1 << 20;

const IF_REMOVED: &str = "If you remove only the file, this node forgets what its peers have \
                          acknowledged: do that only if no other disk was wiped or rolled back";

/// Why `peers.json` cannot be read.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum PeersFileError {
    #[error(transparent)]
    PeersFile(#[from] JsonFileError),
    #[error("{} has format {found}, this version reads {FORMAT}: use the version that wrote it", .path.display())]
    Format { path: PathBuf, found: u32 },
}

#[derive(Debug, Clone)]
pub(crate) struct PeersFile {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
}

impl PeersFile {
    pub(crate) fn new(fs: Arc<dyn FileSystem>, folder: &Path) -> Self {
        let path = folder.join(PEERS_FILE);
        Self { fs, path }
    }

    /// Reads the file. If it does not exist, nothing is remembered.
    pub(crate) fn read(&self) -> Result<Remembered, PeersFileError> {
        let advice = format!(", or replace this node. {HOW_TO_REPLACE}. {IF_REMOVED}");
        let read = json_file::read(&*self.fs, &self.path, PEERS_BYTES_MAX, &advice)?;
        let remembered: Remembered = read.unwrap_or_default();
        if remembered.format != FORMAT {
            let path = self.path.clone();
            let found = remembered.format;
            return Err(PeersFileError::Format { path, found });
        }
        Ok(remembered)
    }

    /// Writes the file durably. This call blocks.
    fn write(&self, remembered: &Remembered) -> io::Result<()> {
        let json = serde_json::to_string_pretty(remembered)?;
        write_sealed(&*self.fs, &self.path, &json)
    }

    /// Keeps the file up to date. Never returns.
    pub(crate) async fn persist(&self, protocol: &SharedProtocol, host: &dyn Host) {
        loop {
            // Verdicts are written at once, other changes after the interval.
            let _elapsed = tokio::time::timeout(PEERS_WRITE_INTERVAL, protocol.verdict()).await;
            let Some(remembered) = protocol.now().rollback.take_changed() else {
                continue;
            };
            let file = self.clone();
            let written = crate::os::flushing(move || file.write(&remembered)).await;
            if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
                let path = self.path.display();
                host.stop(&format!("{path} cannot be written: {error}"));
            }
        }
    }
}

/// Returns the reason why a data folder's node is lost, if the folder records such a loss. Changes
/// nothing.
///
/// # Errors
/// Fails if `peers.json` cannot be read.
pub fn remembered_loss(folder: &Path) -> Result<Option<String>, PeersFileError> {
    Ok(PeersFile::new(RealFs::shared(), folder).read()?.own_loss)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{TestHost, new_protocol};
    use crate::types::DiskPosition;

    #[tokio::test]
    async fn a_verdict_is_written() {
        let folder = tempfile::tempdir().unwrap();
        let file = PeersFile::new(RealFs::shared(), folder.path());
        let nothing = DiskPosition::default();
        let protocol = new_protocol(1, nothing);
        assert_eq!(remembered_loss(folder.path()).unwrap(), None);
        protocol.now().rollback.mark_self_lost(2, &nothing);
        tokio::select! {
            () = file.persist(&protocol, &TestHost) => {}
            () = async { while !file.path.exists() { tokio::task::yield_now().await } } => {}
        }
        assert!(remembered_loss(folder.path()).unwrap().is_some());
    }

    #[test]
    fn a_malformed_or_damaged_file_is_refused_by_name() {
        let folder = tempfile::tempdir().unwrap();
        let file = PeersFile::new(RealFs::shared(), folder.path());
        let whole = r#"{"format":1,"own_loss":null,"peers":{}}"#;
        let newer = whole.replace(":1", ":2");
        let unknown = whole.replace("own", "x");
        for bad in ["", "{}", &whole[1..], &newer, &unknown] {
            write_sealed(&RealFs, &file.path, bad).unwrap();
            let error = file.read().unwrap_err();
            assert!(error.to_string().contains(PEERS_FILE), "{error}");
        }
        write_sealed(&RealFs, &file.path, whole).unwrap();
        file.read().unwrap();
        let mut bytes = std::fs::read(&file.path).unwrap();
        bytes[10] ^= 1;
        std::fs::write(&file.path, bytes).unwrap();
        let error = file.read().unwrap_err();
        assert!(error.to_string().contains("is damaged"), "{error}");
    }
}
