//! The root key of a restore: the backup's own, or one that replaces it.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use epoch_core::{BundleTerms, Pin, ROOT_KEY_BYTES_MAX, RootKey};
use epochd_enrolment::secrets::random;
use epochd_net::tls::write_private;
use epochd_store::{RealFs, read_bounded};

use crate::rewrite::rewrite;

#[derive(Debug, Clone, Args)]
pub(super) struct RootArgs {
    /// The cluster's root key. The file is rewritten to record the new incarnation: keep it, and
    /// delete older copies.
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// Restore under another root key than the backup's: the one that has replaced it since, or a
    /// new one, which is made if the file of --root-key does not exist. Resources need its pin.
    #[arg(long)]
    replace_root: bool,
}

impl RootArgs {
    /// Returns the key that signs for the restored cluster. `backup` are the terms of the backup's
    /// newest bundle. This writes nothing.
    pub(super) fn key_for(&self, backup: &BundleTerms) -> Result<RootKey> {
        let cluster = backup.cluster;
        let name = epoch_core::path_unless_secret(&self.root_key);
        if self.is_missing() {
            ensure!(
                self.replace_root,
                "{name} cannot be read: there is no such file. If the root key is lost, add \
                 --replace-root, which makes a new one"
            );
            return Ok(RootKey::from_seed(cluster, backup.incarnation, &random()?)?);
        }
        ensure!(
            self.root_key.is_file() || !self.root_key.exists(),
            "nothing was restored: {name} is no regular file, so it cannot record the new \
             incarnation. Put the root key into a file, and keep that file afterwards"
        );
        let content = read_bounded(&RealFs, &self.root_key, ROOT_KEY_BYTES_MAX);
        let root = RootKey::from_json(&content.with_context(|| format!("{name} cannot be read"))?)?;
        ensure!(
            root.pin().cluster == cluster,
            "{name} is not the root key of the backup's cluster {cluster}"
        );
        ensure!(
            self.replace_root || root.pin() == backup.pin(),
            "{name} is not the root key that the cluster had at the time of the backup. If it has \
             replaced that key since, add --replace-root. If it is an older key, give the current \
             one, whose pin is {}",
            backup.pin()
        );
        Ok(root)
    }

    /// Whether nothing has the file's name, not even a dangling link.
    fn is_missing(&self) -> bool {
        matches!(self.root_key.try_exists(), Ok(false)) && !self.root_key.is_symlink()
    }

    /// Writes the key with its new incarnation.
    pub(super) fn store(&self, root: &RootKey) -> Result<()> {
        let text = root.to_json()?;
        if self.is_missing() {
            return write_private(&self.root_key, &text).context("nothing was restored");
        }
        rewrite(&self.root_key, text.as_bytes()).with_context(|| {
            format!(
                "nothing was restored: {} must record the new incarnation, and cannot be written. \
                 Make it and its folder writable. Or restore with a copy, and keep that copy in \
                 its place",
                self.root_key.display()
            )
        })
    }

    /// Says what to do with the key's file, and which pin the resources need. `before` is the
    /// backup's pin.
    pub(super) fn advice(&self, root: &RootKey, before: &Pin) -> String {
        let pin = root.pin();
        let resources = match pin == *before {
            true => format!("Resources keep their pin: {pin}"),
            false => format!(
                "This is not the backup's root key. Resources refuse every certificate until they \
                 have its pin: {pin}"
            ),
        };
        format!(
            "{} now records this incarnation. Unless this is a test, store it offline and delete \
             older copies.\n{resources}",
            self.root_key.display()
        )
    }
}
