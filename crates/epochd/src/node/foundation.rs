//! What a node takes from its machine before it starts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use epoch_consensus::Dialer;
use epoch_consensus::offline::check_owner;
use epoch_store::recovery::StorePaths;
use epoch_store::{FolderLock, RealFs};

use super::Keys;
use crate::clock;
use crate::seed::Seed;
use crate::tls::PeerTls;

#[derive(Debug)]
pub(crate) struct Foundation {
    pub(crate) seed: Seed,
    pub(crate) keys: Keys,
    pub(crate) paths: StorePaths,
    pub(crate) lock: FolderLock,
    /// When it got the lock. The previous process had ended by then.
    pub(crate) begun: Duration,
    pub(crate) dialer: Arc<dyn Dialer>,
}

impl Foundation {
    /// Locks a data folder, and reads its seed, keys and certificate.
    pub(crate) fn open(folder: &Path) -> anyhow::Result<(Self, PeerTls)> {
        let (seed, lock) = (Seed::read(folder)?, FolderLock::acquire(&RealFs, folder)?);
        let begun = clock::boot();
        let keys = Keys::open(folder, seed.node)?;
        let place = || format!("node {} in {}", seed.node, folder.display());
        // A swapped seed does not match the certificate either, but this error names the cause.
        check_owner(folder, &seed.bootstrap(), true).with_context(place)?;
        let tls = PeerTls::open(folder, seed.peer_name())
            .context("TLS to the other nodes cannot be set up")
            .with_context(place)?;
        let foundation = Self {
            seed,
            keys,
            paths: StorePaths::real(folder),
            lock,
            begun,
            dialer: Arc::new(tls.clone()),
        };
        Ok((foundation, tls))
    }
}
