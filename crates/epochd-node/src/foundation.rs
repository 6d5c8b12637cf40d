//! This file acquires the resources that a node needs from its machine before it can start.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use epochd_consensus::offline::check_owner;
use epochd_consensus::{Dialer, clock};
use epochd_net::tls::PeerTls;
use epochd_store::recovery::StorePaths;
use epochd_store::{FolderLock, RealFs};

use crate::bootstrap::BootstrapFile;
use crate::signing::keys::Keys;

/// A locked data folder, and a way to reach the peers. The simulation supplies its own.
#[derive(Debug)]
pub struct Foundation {
    /// Which node of which cluster this is.
    pub bootstrap: BootstrapFile,
    /// The node's private signing keys.
    pub keys: Keys,
    /// The disk, and the data folder on it.
    pub paths: StorePaths,
    /// Keeps other processes out of the folder.
    pub lock: FolderLock,
    /// When this process got the folder's lock. The previous process had ended by then.
    pub begun: Duration,
    /// The node's side of TLS with its peers. The simulation has none.
    pub peer_tls: Option<PeerTls>,
    /// Opens connections to peers.
    pub dialer: Arc<dyn Dialer>,
}

impl Foundation {
    /// Locks a data folder, and reads its bootstrap file, keys and certificate.
    pub fn open(folder: &Path) -> anyhow::Result<(Self, PeerTls)> {
        let bootstrap = BootstrapFile::read(folder)?;
        let lock = FolderLock::acquire(&RealFs, folder)?;
        let begun = clock::boot();
        let keys = Keys::open(folder, bootstrap.node)?;
        let place = || format!("node {} in {}", bootstrap.node, folder.display());
        // Check which node owns the folder before loading the TLS files. A swapped bootstrap file
        // would make the TLS check fail too, but this error names the cause.
        check_owner(folder, &bootstrap.for_consensus(), true).with_context(place)?;
        let tls = PeerTls::open(folder, bootstrap.peer_name())
            .context("TLS to the other nodes cannot be set up")
            .with_context(place)?;
        let foundation = Self {
            bootstrap,
            keys,
            paths: StorePaths::real(folder),
            lock,
            begun,
            peer_tls: Some(tls.clone()),
            dialer: Arc::new(tls.clone()),
        };
        Ok((foundation, tls))
    }
}
