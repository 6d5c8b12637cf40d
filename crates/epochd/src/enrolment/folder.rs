//! Manages the data folder of a node that waits for enrolment.
//!
//! The node's keys are in `waiting/`. A delivery copies them to where a member keeps them, and
//! writes the bootstrap file last. After a crash before that, the node waits again with the same
//! keys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_core::{NodeId, SignedBundle, SigningKey};
use epochd_consensus::offline::has_been_served;
use epochd_enrolment::TlsKey;
use epochd_enrolment::messages::{Founding, MemberKind, PublicKeys};
use epochd_net::tls::own_keys;
use epochd_node::bootstrap::{BootstrapFile, FirstOperator, FirstTrust, JoinToken, WAITING};
use epochd_node::login::token_hash::decode_hash;
use epochd_store::{FileSystem as _, RealFs};

const PEER_KEY: &str = "peer-key.pem";

/// Locks the folder against `epochd-seed`, until the returned file is closed.
pub(super) async fn lock_for_change(data_dir: &Path) -> Result<File> {
    let folder =
        File::open(data_dir).with_context(|| format!("{} cannot be read", data_dir.display()))?;
    let locking = tokio::task::spawn_blocking(move || {
        // Ignore a failure: NFS cannot lock a folder, and `epochd-seed` cannot run there for the
        // same reason.
        if let Err(error) = folder.lock() {
            tracing::debug!(%error, "the data folder cannot be locked");
        }
        folder
    });
    Ok(locking.await?)
}

/// Whether the folder has never belonged to a member.
pub(super) fn may_wait(data_dir: &Path) -> bool {
    let has_lost_its_file =
        own_keys::has_peer_certificate(data_dir) && !data_dir.join(WAITING).exists();
    !BootstrapFile::exists(data_dir) && !has_been_served(data_dir) && !has_lost_its_file
}

/// Erases the keys in `waiting/`. Call it before the node's first vote. Erasing them also ensures
/// that no copy of the signing key remains after that key is rotated.
pub(super) fn erase_waiting_keys(data_dir: &Path) -> Result<()> {
    let waiting = data_dir.join(WAITING);
    match std::fs::remove_dir_all(&waiting) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| RealFs.sync_folder(data_dir))
            .with_context(|| format!("{} cannot be removed", waiting.display())),
    }
}

/// The data folder of a node that has generated its keys, but belongs to no cluster yet.
#[derive(Debug)]
pub(super) struct WaitingFolder {
    data_dir: PathBuf,
    peer_key: TlsKey,
    signing_key: SigningKey,
}

impl WaitingFolder {
    /// Reads the keys, or makes them.
    pub(super) fn open(data_dir: &Path) -> Result<Self> {
        let waiting = data_dir.join(WAITING);
        let folder = Self {
            data_dir: data_dir.to_owned(),
            peer_key: own_keys::read_or_make(&waiting.join(PEER_KEY))?,
            signing_key: epochd_node::waiting_key(&waiting)?,
        };
        RealFs.sync_folder(data_dir)?;
        Ok(folder)
    }

    /// Whether the waiting keys still exist. They do not if the folder was emptied while the node
    /// was running.
    pub(super) fn has_its_keys(data_dir: &Path) -> bool {
        data_dir.join(WAITING).join(PEER_KEY).exists()
    }

    pub(super) fn public_keys(&self) -> PublicKeys {
        PublicKeys {
            peer: self.peer_key.public(),
            signing: self.signing_key.verifying_key().to_base64url(),
        }
    }

    /// Turns the folder into a member's folder. Nothing is written unless the whole delivery is
    /// valid.
    pub(super) fn enrol(&self, place: MemberKind, certificate: &str, peer_cas: &str) -> Result<()> {
        let data_dir = &self.data_dir;
        ensure!(may_wait(data_dir), "its folder has been a member's");
        let bootstrap = match place {
            MemberKind::Founder(node, founding) => self.as_founder(node, founding)?,
            MemberKind::Joiner(token) => BootstrapFile::joining(&JoinToken::parse(&token)?),
        };
        bootstrap.check()?;
        own_keys::install_peer(
            data_dir,
            bootstrap.peer_name(),
            &self.peer_key,
            certificate,
            peer_cas,
        )?;
        epochd_node::store_first_key(data_dir, &self.signing_key)?;
        RealFs.sync_folder(data_dir)?;
        bootstrap.write(data_dir)?;
        tracing::info!(node = bootstrap.node, cluster = %bootstrap.cluster_id, "enrolled");
        Ok(())
    }

    fn as_founder(&self, node: NodeId, founding: Founding) -> Result<BootstrapFile> {
        let bundle = SignedBundle::parse(&founding.bundle)?;
        let own = self.signing_key.verifying_key();
        ensure!(
            bundle
                .bundle()
                .keys_of(node)
                .any(|listed| listed.key == *own),
            "the delivery was made for the keys of another disk"
        );
        let mut nodes = BTreeMap::new();
        for (id, [client, peer, admin]) in founding.nodes {
            nodes.insert(id, epochd_net::addresses::parse(&client, &peer, &admin)?);
        }
        let operator = Some(FirstOperator {
            principal: founding.operator,
            token: decode_hash(founding.token_hash).context("the token's hash is malformed")?,
        });
        let mut bootstrap = BootstrapFile::new(node, nodes, &FirstTrust { bundle, operator });
        bootstrap.raise_to = Some(founding.format);
        Ok(bootstrap)
    }
}
