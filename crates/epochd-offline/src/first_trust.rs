//! Creating an incarnation's first trust: the root key, the nodes' signing keys, the first bundle,
//! and optionally an operator.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use epoch_consensus::clock;
use epoch_core::{
    BUNDLE_AGE_S, BUNDLE_LIFETIME_S, BundleKey, ClusterId, FirstTerms, Incarnation, NodeId,
    Principal, RootKey,
};
use epochd_login::token_hash::hash_of_token;
use epochd_net::tls::write_private;
use epochd_node::bootstrap::{FirstOperator, FirstTrust};
use epochd_node::make_first_key;

/// The root key's file, in the folder that holds the nodes' folders.
pub const ROOT_KEY_FILE: &str = "root-key.json";
/// The first operator's token, beside it.
pub(crate) const OPERATOR_TOKEN_FILE: &str = "operator.token";

/// The times in the trust bundle, and the first operator.
#[derive(Debug, Clone, Args)]
pub(crate) struct TrustArgs {
    /// How long a trust bundle is valid, from 10s to 3653d. The nodes renew it after a third of
    /// this time.
    #[arg(long, value_name = "DURATION", value_parser = lifetime, default_value = "30d")]
    pub(crate) bundle_lifetime: Duration,
    /// How long a resource may go without fetching the trust bundle again, and how long a new
    /// signing key waits before it signs: from 1s to 1d.
    #[arg(long, value_name = "DURATION", value_parser = max_age, default_value = "10m")]
    pub(crate) key_max_age: Duration,
    /// Require permissions from the start: this principal may operate, read and revoke, and its
    /// token is written to operator.token. Without it, anyone who reaches the cluster may do
    /// everything until the first permission is granted.
    #[arg(long, value_name = "PRINCIPAL")]
    pub(crate) operator: Option<Principal>,
}

impl Default for TrustArgs {
    fn default() -> Self {
        Self {
            bundle_lifetime: Duration::from_secs(30 * 86_400),
            key_max_age: Duration::from_secs(600),
            operator: None,
        }
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    whole_seconds(text, &BUNDLE_LIFETIME_S)
}

fn max_age(text: &str) -> Result<Duration, String> {
    whole_seconds(text, &BUNDLE_AGE_S)
}

fn whole_seconds(text: &str, bounds: &RangeInclusive<u64>) -> Result<Duration, String> {
    let parsed = epoch_proto::duration::parse(text).map_err(|error| error.to_string())?;
    if parsed.subsec_nanos() == 0 && bounds.contains(&parsed.as_secs()) {
        return Ok(parsed);
    }
    let [least, most] = [bounds.start(), bounds.end()].map(|s| Duration::from_secs(*s));
    let [least, most] = [least, most].map(humantime::format_duration);
    Err(format!("it is from {least} to {most}, in whole seconds"))
}

impl TrustArgs {
    /// Checks that the times fit each other, and that [`create`](Self::create) would overwrite
    /// nothing in `out`.
    pub(crate) fn check(&self, out: &Path) -> anyhow::Result<()> {
        ensure!(
            self.key_max_age < self.bundle_lifetime,
            "--key-max-age {} is not below --bundle-lifetime {}: nothing was made",
            humantime::format_duration(self.key_max_age),
            humantime::format_duration(self.bundle_lifetime)
        );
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
        let terms = FirstTerms {
            issued_at_s: clock::wall().as_secs(),
            lifetime_s: self.bundle_lifetime.as_secs(),
            max_age_s: self.key_max_age.as_secs(),
        };
        let mut trust = first_trust(&root, terms, folders)?;
        write_private(&out.join(ROOT_KEY_FILE), &root.to_json()?)?;
        if let Some(principal) = self.operator.clone() {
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

/// A new secret for an operator.
pub(crate) fn new_token() -> anyhow::Result<String> {
    Ok(format!(
        "epochd_{}",
        URL_SAFE_NO_PAD.encode(random::<32>()?)
    ))
}

pub(crate) fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).context("the system gave no random bytes")?;
    Ok(bytes)
}
