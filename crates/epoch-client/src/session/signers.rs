//! Replacing certificates whose signing key has left the trust bundle.
//!
//! A key leaves early when an operator retires it, or signs a bundle without it. Resources then
//! refuse its certificates. The client reads the bundle itself, so this works with every node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{KeyId, SignedBundle};
use epoch_proto::v1;
use tokio::task::JoinSet;

use super::refresh;
use crate::client::Client;
use crate::error::Error;
use crate::session_state::session::SharedSession;

/// How often a client that holds grants reads the newest bundle. This is less often than it renews
/// a 10 s lease.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The state of one client's checks of signing keys.
#[derive(Debug, Default)]
pub(super) struct SignerCheck {
    /// The number of the newest bundle at the last check.
    sequence: u64,
}

impl SignerCheck {
    /// Refreshes each certificate that was signed by a key outside the newest bundle. A refresh
    /// that fails is left to the next check.
    pub(super) async fn run(mut self, client: Client, sessions: Vec<Weak<SharedSession>>) -> Self {
        let mut signers = match self.newest_keys(&client).await {
            Ok(Some(keys)) => Signers::new(keys),
            Ok(None) => return self,
            Err(error) => {
                tracing::debug!(%error, "the trust bundle was not read; retrying later");
                return self;
            }
        };
        let mut refreshes = JoinSet::new();
        for session in sessions.iter().filter_map(Weak::upgrade) {
            let mut grants = session.registry().live_grants();
            grants.retain(|grant| signers.one_has_left(&grant.token()));
            if !grants.is_empty() {
                refreshes.spawn(refresh::refresh(
                    client.clone(),
                    Arc::clone(&session),
                    grants,
                ));
            }
        }
        while refreshes.join_next().await.is_some() {}
        self
    }

    /// Reads the keys of the newest bundle. That usually takes one call, whose answer has one
    /// bundle.
    async fn newest_keys(&mut self, client: &Client) -> Result<Option<BTreeSet<KeyId>>, Error> {
        // Allow a second call: for a long chain or a restored cluster, the first answer may give
        // only the newest bundle's number.
        for _ in 0..2 {
            let after = self.sequence.checked_sub(1).unwrap_or(u64::MAX);
            let page = client.bundle(v1::BundleRequest { after }).await?;
            self.sequence = page.sequence;
            let last = page.bundles.last().map(|text| SignedBundle::parse(text));
            let last = last.transpose();
            if let Some(last) = last.map_err(|fault| Error::malformed("Bundle", fault))?
                && last.bundle().terms().sequence == page.sequence
            {
                let keys = last.bundle().keys().iter();
                return Ok(Some(keys.map(|key| key.key.id()).collect()));
            }
        }
        Ok(None)
    }
}

/// The keys of a bundle.
struct Signers {
    keys: BTreeSet<KeyId>,
    /// Caches, for each JWT header, whether the key that it names has left the bundle. All
    /// certificates of one key have the same header, so only a few headers are parsed even for many
    /// grants.
    has_left: BTreeMap<String, bool>,
}

impl Signers {
    fn new(keys: BTreeSet<KeyId>) -> Self {
        let has_left = BTreeMap::new();
        Self { keys, has_left }
    }

    /// Whether any key that signed the certificate has left the bundle, which invalidates even a
    /// quorum certificate. False for an unreadable certificate.
    fn one_has_left(&mut self, certificate: &str) -> bool {
        let parts = certificate.split(',');
        parts
            .filter_map(|part| part.split('.').next())
            .any(|header| {
                if let Some(has_left) = self.has_left.get(header) {
                    return *has_left;
                }
                let has_left = key_id(header).is_some_and(|key| !self.keys.contains(&key));
                self.has_left.insert(header.to_owned(), has_left);
                has_left
            })
    }
}

fn key_id(header: &str) -> Option<KeyId> {
    let header = URL_SAFE_NO_PAD.decode(header).ok()?;
    let header: serde_json::Value = serde_json::from_slice(&header).ok()?;
    header.get("kid")?.as_str()?.parse().ok()
}
