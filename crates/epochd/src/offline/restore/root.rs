//! The root key of a restore: the backup's own, or one that replaces it.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use epoch_core::{BundleTerms, Pin, ROOT_KEY_BYTES_MAX, RootKey};
use epochd_enrolment::secrets::random;
use epochd_machine::State;
use epochd_net::tls::write_private;
use epochd_store::{RealFs, read_bounded};

use crate::offline::rewrite::rewrite;

#[derive(Debug, Clone, Args)]
pub(super) struct RootArgs {
    /// The cluster's root key. The file is rewritten to record the new incarnation: keep it, and
    /// delete older copies.
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// Restore under another root key than the backup's: `newer` if --root-key has replaced that key
    /// since, or `create` to make a key in --root-key. Resources need that key's pin.
    #[arg(long, value_name = "WITH")]
    replace_root: Option<Replacement>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Replacement {
    Newer,
    Create,
}

impl RootArgs {
    /// Returns the key that signs for the restored cluster. `terms` are those of the backup's newest
    /// bundle. This writes nothing.
    pub(super) fn key_for(&self, backup: &State, terms: &BundleTerms) -> Result<RootKey> {
        let cluster = terms.cluster;
        let name = epoch_core::path_unless_secret(&self.root_key);
        if self.replace_root == Some(Replacement::Create) {
            ensure!(
                !self.root_key.exists() && !self.root_key.is_symlink(),
                "{name} exists, and is never overwritten: name another file for the new key"
            );
            return Ok(RootKey::from_seed(cluster, terms.incarnation, &random()?)?);
        }
        let root = self.read()?;
        ensure!(
            root.pin().cluster == cluster,
            "{name} is not the root key of the backup's cluster {cluster}"
        );
        if root.pin() == terms.pin() {
            return Ok(root);
        }
        // A restore forgets the retired keys, but an older key does not know its incarnation.
        ensure!(
            !backup.is_retired(root.pin().root.id()) && root.incarnation() >= terms.incarnation,
            "{name} is an older root key than the backup's: give the key with the pin {}, or a \
             later one. If you have none of those, use `--replace-root create`",
            terms.pin()
        );
        ensure!(
            self.replace_root.is_some(),
            "{name} is not the root key that the cluster had at the time of the backup. If it has \
             replaced that key since, add `--replace-root newer`"
        );
        Ok(root)
    }

    fn read(&self) -> Result<RootKey> {
        let name = epoch_core::path_unless_secret(&self.root_key);
        ensure!(
            self.root_key.is_file() || !self.root_key.exists(),
            "nothing was restored: {name} is no regular file, so it cannot record the new \
             incarnation. Put the root key into a file, and keep that file afterwards"
        );
        let content = read_bounded(&RealFs, &self.root_key, ROOT_KEY_BYTES_MAX);
        let content = content.with_context(|| {
            format!("{name} cannot be read (if the key is lost, add `--replace-root create`)")
        })?;
        Ok(RootKey::from_json(&content)?)
    }

    /// Writes the key with its new incarnation.
    pub(super) fn store(&self, root: &RootKey) -> Result<()> {
        let text = root.to_json()?;
        if self.replace_root == Some(Replacement::Create) {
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
            true => format!(
                "Resources keep their pin: {pin}\nIf they have another pin, the root key was \
                 replaced after this backup: restore again, with the current key and \
                 `--replace-root newer`."
            ),
            false => format!(
                "This is not the backup's root key. A resource refuses the new certificates, and may \
                 accept the old ones, until it has this pin: {pin}"
            ),
        };
        format!(
            "{} now records this incarnation. Unless this is a test, store it offline and delete \
             older copies.\n{resources}",
            self.root_key.display()
        )
    }
}
