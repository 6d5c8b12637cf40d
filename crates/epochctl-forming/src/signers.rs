//! After a node is replaced, this module retires the signing keys of lost disks, and finds out
//! which nodes can sign.
//!
//! A removed node's key would stay in the trust bundle for 12 hours, and count as a signer of the
//! next one. After a second loss in that time, only the root key could sign the next bundle.

use std::fmt;

use epoch_client::Client;
use epoch_core::{BundleKey, NodeId, Trust};
use epoch_proto::duration;
use epoch_proto::v1::{self, NodeSigningKey};

use crate::cluster::LiveCluster;
use crate::entries::ROOT_KEY;
use crate::error::{FormError, Refusal, Result};
use crate::records::Fact;
use crate::run::Run;

/// Describes a voter whose key is the only one that can sign certificates, although the cluster has
/// several voters. If this voter stops, nothing is granted.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
pub struct SoleSigner {
    /// The node's id.
    pub node: NodeId,
    /// The node's client address.
    pub address: String,
    /// Seconds until another node's key signs. `None` if the trust bundle has no such key.
    pub left_s: Option<u64>,
}

impl fmt::Display for SoleSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, address, .. } = self;
        write!(
            f,
            "only node {node} at {address} can sign certificates: do not stop or replace it "
        )?;
        match self.left_s {
            Some(left_s) => write!(f, "for {}", duration::rough(left_s)),
            None => f.write_str("until `epochctl status` is healthy"),
        }
    }
}

impl Run<'_> {
    /// Succeeds once the trust bundle has no key of a replaced node.
    pub(crate) async fn retire_lost_keys(&self, cluster: &LiveCluster) -> Result {
        let client = &cluster.client;
        let keys = current_keys(client).await?.keys;
        let mut outcome = Ok(());
        for key in self.lost_keys(cluster, &keys).await? {
            let node = key.node;
            let mut why = format!("the trust bundle still has a key of node {node}");
            if key.state != "retiring" {
                // Repeat the removal, because a leader may have died in the middle of it.
                client
                    .remove_member(v1::RemoveMemberRequest { node })
                    .await?;
                let kid = key.kid.clone();
                match client.retire_key(v1::RetireRequest { kid }).await {
                    Ok(_retired) => self.changed(format!("retired a signing key of node {node}")),
                    // Retiring can fail, for example while the other keys are too new to sign.
                    Err(error) => why = format!("{why}: {error}"),
                }
            }
            outcome = Err(FormError::Unfinished(why));
        }
        outcome
    }

    /// Returns the keys of the nodes that this command has removed, in any run. With `may_replace`,
    /// returns the keys of all removed nodes.
    async fn lost_keys<'k>(
        &self,
        cluster: &LiveCluster,
        keys: &'k [NodeSigningKey],
    ) -> Result<Vec<&'k NodeSigningKey>> {
        // Read the members after the keys. Otherwise a node that another run has just added would
        // seem removed.
        let members = cluster.client.members().await?.members;
        let mut lost = Vec::new();
        for key in keys {
            let replaced = Fact::Replaced(cluster.identity_of(key.node).incarnation, key.node);
            let is_member = members.iter().any(|member| member.id == key.node);
            if !is_member && (self.goal.may_replace || self.store.knows(replaced).await?) {
                lost.push(key);
            }
        }
        Ok(lost)
    }

    /// If too few nodes are left to sign a bundle without the lost keys, signs one with the store's
    /// root key. Returns whether it did.
    pub(crate) async fn drop_lost_keys_by_root(&self, cluster: &LiveCluster) -> Result<bool> {
        let client = &cluster.client;
        if !client
            .status()
            .await?
            .bundle
            .is_some_and(|bundle| bundle.needs_root)
        {
            return Ok(false);
        }
        let listed = current_keys(client).await?;
        let lost = self.lost_keys(cluster, &listed.keys).await?;
        if lost.is_empty() {
            return Ok(false);
        }
        let change = KeyChange::of(&listed.keys, &lost);
        let Some(text) = self.store.read(ROOT_KEY).await? else {
            return Err(Refusal::NeedsRoot(change.options()).into());
        };
        let root = self.store.parse_root_key(&text)?;
        let (chain, _statements) = client.bundles(0).await?;
        let mut trust = Trust::new(root.pin());
        trust
            .adopt(&chain)
            .map_err(|why| self.store.damaged(ROOT_KEY, why))?;
        let newest = trust
            .bundle()
            .filter(|newest| newest.terms().sequence == listed.sequence)
            .ok_or_else(|| FormError::Unfinished("the trust bundle has just changed".to_owned()))?;
        let issued_at_s = newest
            .terms()
            .issued_at_s
            .max(epoch_os::clock::unix_ms() / 1_000);
        let keys = change.apply(newest.keys(), issued_at_s + newest.terms().max_age_s)?;
        let bundle = root.sign_next(newest, issued_at_s, keys)?.to_text();
        client.put_bundle(v1::PutBundleRequest { bundle }).await?;
        self.changed(format!(
            "signed a trust bundle without the removed nodes' keys, with {ROOT_KEY}"
        ));
        Ok(true)
    }
}

/// The change that the nodes would make to the trust bundle, if enough of them were left to sign
/// it.
struct KeyChange<'k> {
    removed: Vec<&'k NodeSigningKey>,
    /// The keys that nodes have offered for the next bundle. They must be added now, because a
    /// bundle signed by the root key cancels every offer that it leaves out.
    added: Vec<&'k NodeSigningKey>,
}

impl<'k> KeyChange<'k> {
    fn of(keys: &'k [NodeSigningKey], lost: &[&NodeSigningKey]) -> Self {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for key in keys {
            match (key.state.as_str(), lost.contains(&key)) {
                ("offered", false) => added.push(key),
                // Only an operator can vouch for a key that no node has endorsed.
                ("offered" | "unendorsed", _) => {}
                ("retiring", _) | (_, true) => removed.push(key),
                (_, false) => {}
            }
        }
        Self { removed, added }
    }

    /// The change as options of `epochctl key sign`.
    fn options(&self) -> String {
        let removed = self
            .removed
            .iter()
            .map(|key| format!("--remove {}", key.kid));
        let added = self
            .added
            .iter()
            .map(|key| format!("--add {}={}", key.node, key.x));
        removed.chain(added).collect::<Vec<_>>().join(" ")
    }

    /// Returns the next bundle's keys. The added keys may sign from the time `since_s` on.
    fn apply(&self, current: &[BundleKey], since_s: u64) -> Result<Vec<BundleKey>> {
        let mut keys = current.to_vec();
        for removed in &self.removed {
            keys.retain(|kept| kept.key.id().to_string() != removed.kid);
        }
        for added in &self.added {
            keys.push(BundleKey {
                node: added.node,
                key: added.x.parse()?,
                since_s,
            });
        }
        Ok(keys)
    }
}

impl LiveCluster {
    /// Returns the only voter whose key can sign, if there is just one. Makes the run wait while
    /// all keys are too new to sign.
    pub(crate) async fn sole_signer(&self) -> Result<Option<SoleSigner>> {
        let keys = current_keys(&self.client).await?.keys;
        sole_signer(&self.members, &keys, epoch_os::clock::unix_ms() / 1_000)
    }
}

fn sole_signer(
    members: &[v1::Member],
    keys: &[NodeSigningKey],
    now_s: u64,
) -> Result<Option<SoleSigner>> {
    let signs = |node| {
        keys.iter()
            .any(|key| key.node == node && key.state == "signing")
    };
    let signers: Vec<_> = members.iter().filter(|member| signs(member.id)).collect();
    let young = keys
        .iter()
        .filter(|key| members.iter().any(|member| member.id == key.node))
        .filter(|key| key.state == "aging" && !signs(key.node));
    let left_s = young.map(|key| key.since_s.saturating_sub(now_s)).min();
    match (signers.as_slice(), left_s) {
        // Give the time in minutes. The message is printed whenever its text changes, so seconds
        // would flood the output.
        ([], Some(left_s)) => Err(FormError::Unfinished(format!(
            "nothing is granted, because all nodes' keys are too new to sign certificates. Grants \
             resume by themselves within {} min",
            left_s / 60 + 1
        ))),
        ([signer], _) if members.len() > 1 => Ok(Some(SoleSigner {
            node: signer.id,
            address: signer.client.clone(),
            left_s,
        })),
        _ => Ok(None),
    }
}

async fn current_keys(client: &Client) -> Result<v1::KeysResponse> {
    Ok(client.keys(v1::KeysRequest { current: true }).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes one key for each node, from node 1 on. The key of node N signs from second 100 × N.
    fn keys(states: &str) -> Vec<NodeSigningKey> {
        let key = |(node, state): (u64, &str)| NodeSigningKey {
            node,
            kid: format!("kid{node}"),
            x: format!("x{node}"),
            state: state.to_owned(),
            since_s: 100 * node,
        };
        (1..).zip(states.split(' ')).map(key).collect()
    }

    #[test]
    fn the_last_signer_is_named_with_the_time_for_which_it_is_needed() {
        let judge = |states| {
            let keys = keys(states);
            let members = keys.iter().map(|key| v1::Member {
                id: key.node,
                ..v1::Member::default()
            });
            let sole = sole_signer(&members.into_iter().collect::<Vec<_>>(), &keys, 10);
            sole.map(|sole| sole.map(|sole| (sole.node, sole.left_s)))
        };
        assert_eq!(judge("signing").unwrap(), None);
        assert_eq!(judge("signing signing aging").unwrap(), None);
        assert_eq!(judge("signing aging aging").unwrap(), Some((1, Some(190))));
        assert_eq!(
            judge("unendorsed signing offered").unwrap(),
            Some((2, None))
        );
        let outage = judge("aging aging aging").unwrap_err().to_string();
        assert!(outage.ends_with("within 2 min"), "{outage}");
    }

    #[test]
    fn the_root_key_adds_only_endorsed_keys_of_members() {
        let keys = keys("verifying offered signing retiring verifying offered unendorsed");
        let change = KeyChange::of(&keys, &[&keys[0], &keys[1]]);
        assert_eq!(change.options(), "--remove kid1 --remove kid4 --add 6=x6");
    }
}
