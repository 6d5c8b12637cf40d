//! Creating an incarnation's first trust: the root key, the nodes' signing keys, the first bundle,
//! and the first operator.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Args;
use epoch_core::{BundleKey, ClusterId, FirstTerms, Incarnation, NodeId, Principal, RootKey};
use epochd_consensus::clock;
use epochd_enrolment::BundleTimes;
use epochd_enrolment::secrets::{new_token, random};
use epochd_net::tls::write_private;
use epochd_node::bootstrap::{FirstOperator, FirstTrust};
use epochd_node::login::token_hash::hash_of_token;
use epochd_node::make_first_key;

/// The root key's file, in the folder that holds the nodes' folders.
pub const ROOT_KEY_FILE: &str = "root-key.json";
/// The file with the first operator's token, in the same folder as the root key.
pub(crate) const OPERATOR_TOKEN_FILE: &str = "operator.token";
/// The same name as in `epochctl cluster form`.
const OPERATOR_DEFAULT: &str = "ops";

/// The times in the trust bundle, and the first operator.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TrustArgs {
    #[command(flatten)]
    pub(crate) times: BundleTimes,
    /// The first operator, who may operate, read and revoke. Its token is written to operator.token
    /// [default: ops].
    #[arg(long, value_name = "PRINCIPAL")]
    operator: Option<Principal>,
    /// Make no operator: anyone who reaches a node may do everything, until the first permission is
    /// granted.
    #[arg(long, conflicts_with = "operator")]
    pub(crate) open: bool,
}

impl TrustArgs {
    /// Checks that the times fit each other, and that [`create`](Self::create) would overwrite
    /// nothing in `out`.
    pub(crate) fn check(&self, out: &Path) -> anyhow::Result<()> {
        self.times.check()?;
        for file in [ROOT_KEY_FILE, OPERATOR_TOKEN_FILE].map(|name| out.join(name)) {
            let name = file.display();
            ensure!(
                !file.exists() && !file.is_symlink(),
                "{name} is another cluster's: choose another folder"
            );
        }
        Ok(())
    }

    /// Creates the root key and the operator's token in `out`, and the nodes' keys in `folders`.
    pub(crate) fn create(
        &self,
        out: &Path,
        cluster_id: ClusterId,
        incarnation: Incarnation,
        folders: &BTreeMap<NodeId, PathBuf>,
    ) -> anyhow::Result<FirstTrust> {
        let root = RootKey::from_seed(cluster_id, incarnation, &random()?)?;
        let terms = self.times.terms(clock::wall().as_secs());
        let mut trust = first_trust(&root, terms, folders)?;
        write_private(&out.join(ROOT_KEY_FILE), &root.to_json()?)?;
        if !self.open {
            let principal = match &self.operator {
                Some(principal) => principal.clone(),
                None => OPERATOR_DEFAULT.parse()?,
            };
            let token = new_token()?;
            write_private(&out.join(OPERATOR_TOKEN_FILE), &format!("{token}\n"))?;
            let token = hash_of_token(&token);
            trust.operator = Some(FirstOperator { principal, token });
        }
        Ok(trust)
    }
}

/// Creates a signing key in each node's folder, and signs the incarnation's first bundle, which
/// lists those keys.
pub(crate) fn first_trust(
    root: &RootKey,
    terms: FirstTerms,
    folders: &BTreeMap<NodeId, PathBuf>,
) -> anyhow::Result<FirstTrust> {
    let mut keys = Vec::new();
    for (node, folder) in folders {
        keys.push(BundleKey {
            node: *node,
            key: make_first_key(folder)?.verifying_key().clone(),
            since_s: 0,
        });
    }
    Ok(FirstTrust {
        bundle: root.sign_first(terms, keys)?,
        operator: None,
    })
}
