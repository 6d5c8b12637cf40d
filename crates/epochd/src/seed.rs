//! A node's seed: its cluster, its id and the first voters. Also the join token, from which a new
//! member's seed is made.
//!
//! Only a folder with a seed may start a node, so that a mistyped path is an error and not a new,
//! empty member.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_consensus::Addresses;
use epoch_core::{BundleError, ClusterId, Incarnation, NodeId, Principal, SignedBundle};
use epoch_machine::commands::{AddToken, BeginHistory, GrantPermission, PutBundle, RaiseFormat};
use epoch_machine::{Command, Format, Permission, Prefix, TokenHash, TokenLabel, Verb, Verbs};
use epoch_store::{RealFs, read_bounded};
use serde::{Deserialize, Serialize};

use crate::tls::PeerName;

const SEED_FILE: &str = "seed.json";
const SEED_BYTES_MAX: usize = 64 << 10;
const FORMAT: u32 = 2;
/// The label of the first operator's token.
const FIRST_LABEL: &str = "init";

/// The contents of a seed file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Seed {
    format: u32,
    pub(crate) cluster_id: ClusterId,
    pub(crate) incarnation: Incarnation,
    /// This node.
    pub(crate) node: NodeId,
    /// The first voters, or the members when this node joined; it is among them.
    pub(crate) nodes: BTreeMap<NodeId, Addresses>,
    /// The text of the first trust bundle, signed by the root key. `None` for a node that joined:
    /// it never begins the cluster's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bundle: Option<String>,
    /// The operator that the cluster starts with, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operator: Option<FirstOperator>,
    /// The format that a new cluster's first commands raise it to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) raise_to: Option<u8>,
}

/// A cluster's first operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FirstOperator {
    pub(crate) principal: Principal,
    /// The SHA-256 of its token, in base64url.
    #[serde(with = "token_hash")]
    pub(crate) token: TokenHash,
}

/// The trust that a new incarnation begins with.
#[derive(Debug)]
pub(crate) struct FirstTrust {
    pub(crate) bundle: SignedBundle,
    pub(crate) operator: Option<FirstOperator>,
}

mod token_hash {
    use epoch_machine::TokenHash;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(hash: &TokenHash, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&crate::token::encode_hash(hash))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<TokenHash, D::Error> {
        crate::token::decode_hash(String::deserialize(from)?)
            .ok_or_else(|| D::Error::custom("the operator's token is not a SHA-256 in base64url"))
    }
}

impl Seed {
    /// A seed for `node`, one of `nodes`.
    pub(crate) fn new(
        node: NodeId,
        nodes: BTreeMap<NodeId, Addresses>,
        trust: &FirstTrust,
    ) -> Self {
        let terms = trust.bundle.bundle().terms();
        Self {
            format: FORMAT,
            cluster_id: terms.cluster,
            incarnation: terms.incarnation,
            node,
            nodes,
            bundle: Some(trust.bundle.to_text()),
            operator: trust.operator.clone(),
            raise_to: None,
        }
    }

    /// A seed for a node that joins.
    pub(crate) fn joining(token: &JoinToken) -> Self {
        Self {
            format: FORMAT,
            cluster_id: token.cluster_id,
            incarnation: token.incarnation,
            node: token.node,
            nodes: token.nodes.clone(),
            bundle: None,
            operator: None,
            raise_to: None,
        }
    }

    /// What consensus needs of it.
    pub(crate) fn bootstrap(&self) -> epoch_consensus::Bootstrap {
        epoch_consensus::Bootstrap {
            cluster_id: self.cluster_id,
            incarnation: self.incarnation,
            node: self.node,
            nodes: self.nodes.clone(),
            may_begin: self.bundle.is_some(),
        }
    }

    /// The name in this node's certificate.
    pub(crate) fn peer_name(&self) -> PeerName {
        PeerName {
            cluster_id: self.cluster_id,
            node: self.node,
        }
    }

    /// The first trust bundle, if there is one. [`read`](Self::read) has checked it.
    pub(crate) fn bundle(&self) -> Result<Option<SignedBundle>, BundleError> {
        self.bundle.as_deref().map(SignedBundle::parse).transpose()
    }

    /// The first commands of a new cluster's log.
    pub(crate) fn first_commands(&self) -> Vec<Command> {
        let Ok(Some(bundle)) = self.bundle() else {
            return Vec::new();
        };
        let mut commands = vec![Command::PutBundle(PutBundle {
            by: None,
            bundle: Arc::new(bundle),
        })];
        let formats = (Format::SECOND.0..=self.raise_to.unwrap_or(0)).map(Format);
        commands.extend(formats.map(|to| Command::RaiseFormat(RaiseFormat { by: None, to })));
        if self.raise_to >= Some(Format::THIRD.0) {
            commands.push(BeginHistory.into());
        }
        if let Some(operator) = &self.operator {
            let principal = || operator.principal.clone();
            let verbs = Verbs::new([Verb::Operate, Verb::Read, Verb::Revoke]).ok();
            // Add the token first: the first permission closes the cluster, and must leave a way
            // in.
            let label = TokenLabel::parse(FIRST_LABEL).ok();
            commands.extend(label.map(|label| {
                Command::AddToken(AddToken {
                    by: None,
                    principal: principal(),
                    label,
                    hash: operator.token,
                    expires_ms: None,
                })
            }));
            commands.extend(verbs.map(|verbs| {
                Command::GrantPermission(GrantPermission {
                    by: None,
                    permission: Permission {
                        principal: principal(),
                        prefix: Prefix::default(),
                        verbs,
                    },
                })
            }));
        }
        commands
    }

    /// Whether `folder` has a seed.
    pub(crate) fn exists(folder: &Path) -> bool {
        folder.join(SEED_FILE).exists()
    }

    /// Reads and checks the seed of `folder`.
    pub(crate) fn read(folder: &Path) -> anyhow::Result<Self> {
        /// The field that every format has.
        #[derive(Deserialize)]
        struct SeedHeader {
            format: u32,
        }
        const REPAIR: &str = "or copy another node's and change its \"node\"";
        let path = folder.join(SEED_FILE);
        let (file, dir) = (path.display(), folder.display());
        let bytes = match read_bounded(&RealFs, &path, SEED_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).context(format!("{file} cannot be read"));
            }
            Err(_) if epoch_consensus::offline::has_been_served(folder) => bail!(
                "{dir} has been a node's folder, but its {SEED_FILE} is gone: put it back, {REPAIR}"
            ),
            Err(_) => bail!(
                "{dir} has no {SEED_FILE}: it is not a node's data folder. Check the path, and that \
                 its disk is mounted. If a member has lost its data, replace that member: `epochctl \
                 member replace --help`. (`epochd init` would make another cluster: use it only if \
                 you have none yet.)"
            ),
        };
        // An operator's editor may have added a byte-order mark, or saved it as UTF-16.
        let bytes =
            &*epoch_core::to_utf8(&bytes).with_context(|| format!("{file} cannot be read"))?;
        ensure!(
            !matches!(serde_json::from_slice(bytes), Ok(SeedHeader { format: 1 })),
            "{file} was made by a version without trust bundles, and its cluster cannot be taken \
             over: make a new one with `epochd init`, in another folder"
        );
        Self::parse(bytes).map_err(|why| anyhow!("{file}: {why:#}; put the file back, {REPAIR}"))
    }

    fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        let seed: Self = serde_json::from_slice(bytes)?;
        let Self { format, node, .. } = seed;
        ensure!(format == FORMAT, "format {format} is not {FORMAT}");
        if let Some(format) = seed.raise_to {
            epoch_store::readable().check(Format(format))?;
        }
        let is_member = node != 0 && seed.nodes.contains_key(&node);
        ensure!(is_member, "node {node} is not among the nodes");
        for addresses in seed.nodes.values() {
            crate::addresses::check_stored(addresses).map_err(anyhow::Error::msg)?;
        }
        if let Some(signed) = seed.bundle()? {
            let terms = signed.bundle().terms();
            let is_own = (terms.cluster, terms.incarnation) == (seed.cluster_id, seed.incarnation);
            ensure!(is_own, "its trust bundle is of another cluster");
            signed.check_first(&terms.root)?;
        }
        Ok(seed)
    }

    /// Fails if `folder` has a seed.
    pub(crate) fn check_absent(folder: &Path) -> anyhow::Result<()> {
        let dir = folder.display();
        ensure!(
            !Self::exists(folder),
            "{dir} has a seed already; init never overwrites one"
        );
        Ok(())
    }

    /// Writes the seed into `folder`, unless that has one.
    pub(crate) fn write(&self, folder: &Path) -> anyhow::Result<()> {
        Self::check_absent(folder)?;
        crate::tls::write_private(
            &folder.join(SEED_FILE),
            &serde_json::to_string_pretty(self)?,
        )
    }

    /// This node's own addresses.
    pub(crate) fn addresses(&self) -> Addresses {
        self.nodes.get(&self.node).cloned().unwrap_or_default()
    }
}

const JOIN_PREFIX: &str = "epochd-join-";

/// What a new member needs to know of its cluster. It is no secret: a node is admitted by a
/// certificate of the peer CA, and then by an operator who promotes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinToken {
    pub(crate) cluster_id: ClusterId,
    pub(crate) incarnation: Incarnation,
    /// The new member's id.
    pub(crate) node: NodeId,
    /// All members, the new one included.
    pub(crate) nodes: BTreeMap<NodeId, Addresses>,
}

impl JoinToken {
    /// As text without spaces.
    pub(crate) fn to_text(&self) -> String {
        // Strings and numbers always serialise. The fallback would not parse.
        let json = serde_json::to_vec(self).unwrap_or_default();
        format!("{JOIN_PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
    }

    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let wrong = "the join token is incomplete: copy all of what `epochctl member add` printed";
        let encoded = text.trim().strip_prefix(JOIN_PREFIX).context(wrong)?;
        let json = URL_SAFE_NO_PAD.decode(encoded).context(wrong)?;
        serde_json::from_slice(&json).context(wrong)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_join_token_round_trips_and_a_partial_one_is_refused() {
        let token = JoinToken {
            cluster_id: ClusterId(Uuid::from_u128(1)),
            incarnation: Incarnation(Uuid::from_u128(2)),
            node: 4,
            nodes: BTreeMap::from([(4, Addresses::default())]),
        };
        let text = token.to_text();
        assert_eq!(JoinToken::parse(&format!(" {text}\n")).unwrap(), token);
        for bad in ["", "x", JOIN_PREFIX, &text[..text.len() - 4]] {
            let refused = JoinToken::parse(bad).unwrap_err().to_string();
            assert!(refused.contains("incomplete"), "{refused}");
        }
    }
}
