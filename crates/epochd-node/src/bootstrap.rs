//! A node's bootstrap file: its cluster, its id and the first voters.
//!
//! Only a folder with a bootstrap file may start a node, so that a mistyped path is an error and
//! not a new, empty member.
//!
//! On disk it is `seed.json`, and messages and the command line call it a seed.

mod join_token;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use epoch_core::{
    BundleError, ClusterId, Incarnation, NodeId, Principal, SignedBundle, decode_text,
};
use epochd_consensus::Addresses;
use epochd_consensus::offline::StoredAddresses;
use epochd_machine::commands::{AddToken, GrantPermission, PutBundle};
use epochd_machine::{Command, Format, Permission, Prefix, State, TokenHash, TokenLabel, Verbs};
use epochd_net::tls::PeerName;
use epochd_store::{HOW_TO_REPLACE, RealFs, read_bounded};
use serde::{Deserialize, Serialize};

pub use self::join_token::JoinToken;

const FILE_NAME: &str = "seed.json";
/// The subfolder with the keys of a node that has no bootstrap file yet.
pub const WAITING: &str = "waiting";
const FILE_BYTES_MAX: usize = 64 << 10;
const FORMAT: u32 = 2;
/// The label of the first operator's token.
const FIRST_LABEL: &str = "init";

/// The contents of a bootstrap file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct Seed")]
pub struct BootstrapFile {
    format: u32,
    /// The node's cluster.
    pub cluster_id: ClusterId,
    /// The cluster's incarnation. Each restore begins a new one.
    pub incarnation: Incarnation,
    /// This node.
    pub node: NodeId,
    /// The cluster's first voters. If this node joined later, these are the members at the time of
    /// its joining. This node is included in either case.
    pub nodes: BTreeMap<NodeId, Addresses>,
    /// The text of the first trust bundle, signed by the root key. `None` for a node that joined:
    /// such a node never writes the cluster's first commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bundle: Option<String>,
    /// The operator that the cluster starts with, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<FirstOperator>,
    /// If this is set, a new cluster's first commands raise the cluster to this format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raise_to: Option<u8>,
}

/// A cluster's first operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirstOperator {
    /// The operator's name.
    pub principal: Principal,
    /// The SHA-256 of its token, in base64url.
    #[serde(with = "token_hash")]
    pub token: TokenHash,
}

/// The trust bundle and the operator that a new incarnation begins with.
#[derive(Debug)]
pub struct FirstTrust {
    /// The first trust bundle, signed by the root key.
    pub bundle: SignedBundle,
    /// The operator to add with the first commands, if any.
    pub operator: Option<FirstOperator>,
}

mod token_hash {
    use epochd_machine::TokenHash;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(hash: &TokenHash, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&crate::login::token_hash::encode_hash(hash))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<TokenHash, D::Error> {
        crate::login::token_hash::decode_hash(String::deserialize(from)?)
            .ok_or_else(|| D::Error::custom("the operator's token is not a SHA-256 in base64url"))
    }
}

impl BootstrapFile {
    /// A bootstrap file for `node`, one of `nodes`.
    pub fn new(node: NodeId, nodes: BTreeMap<NodeId, Addresses>, trust: &FirstTrust) -> Self {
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

    /// A bootstrap file for a node that joins.
    pub fn joining(token: &JoinToken) -> Self {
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

    /// The part of the file that consensus needs.
    pub fn for_consensus(&self) -> epochd_consensus::Bootstrap {
        epochd_consensus::Bootstrap {
            cluster_id: self.cluster_id,
            incarnation: self.incarnation,
            node: self.node,
            nodes: self.nodes.clone(),
            may_begin: self.bundle.is_some(),
        }
    }

    /// The name in this node's certificate.
    pub fn peer_name(&self) -> PeerName {
        PeerName {
            cluster_id: self.cluster_id,
            node: self.node,
        }
    }

    /// The first trust bundle, if there is one. [`read`](Self::read) has checked it.
    pub fn bundle(&self) -> Result<Option<SignedBundle>, BundleError> {
        self.bundle.as_deref().map(SignedBundle::parse).transpose()
    }

    /// The first commands of an incarnation's log. `state` is empty, or comes from a backup.
    pub(crate) fn first_commands(&self, state: &State) -> Vec<Command> {
        let Ok(Some(bundle)) = self.bundle() else {
            return Vec::new();
        };
        let mut commands = vec![Command::PutBundle(PutBundle {
            by: None,
            bundle: Arc::new(bundle),
        })];
        if let Some(format) = self.raise_to {
            commands.extend(state.commands_to_reach(Format(format)));
        }
        if let Some(operator) = &self.operator {
            let principal = || operator.principal.clone();
            // Add the token first: once a permission exists, every call needs a credential, so the
            // operator must already have one.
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
            commands.push(Command::GrantPermission(GrantPermission {
                by: None,
                permission: Permission {
                    principal: principal(),
                    prefix: Prefix::default(),
                    verbs: Verbs::OF_OPERATOR,
                },
            }));
        }
        commands
    }

    /// Where the bootstrap file of `folder` is.
    pub fn path(folder: &Path) -> PathBuf {
        folder.join(FILE_NAME)
    }

    /// Whether `folder` has a bootstrap file.
    pub fn exists(folder: &Path) -> bool {
        folder.join(FILE_NAME).exists()
    }

    /// Reads and checks the bootstrap file of `folder`.
    pub fn read(folder: &Path) -> anyhow::Result<Self> {
        /// The field that every format has.
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        const REPAIR: &str = "or copy another node's and change its \"node\"";
        let path = folder.join(FILE_NAME);
        let file = path.display();
        let dir = folder.display();
        let bytes = match read_bounded(&RealFs, &path, FILE_BYTES_MAX) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).context(format!("{file} cannot be read"));
            }
            Err(_) if epochd_consensus::offline::has_been_served(folder) => bail!(
                "{dir} has been a node's folder, but its {FILE_NAME} is gone: put it back, {REPAIR}. \
                 If more is gone, replace the node. {HOW_TO_REPLACE}"
            ),
            Err(_) if folder.join(WAITING).is_dir() => bail!(
                "{dir} has no {FILE_NAME} yet: its node waits to become a member. Start it with the \
                 ticket, and run `epochctl cluster form`, with --replace if it takes a member's place"
            ),
            Err(_) => bail!(
                "{dir} has no {FILE_NAME}: it is not a node's data folder. Check the path, and that \
                 its disk is mounted. If a member has lost its data, replace it. {HOW_TO_REPLACE}. \
                 (`epochd init` would make another cluster: use it only if you have none yet.)"
            ),
        };
        // An operator's editor may have added a byte-order mark, or saved it as UTF-16.
        let text = decode_text(&bytes).with_context(|| format!("{file} cannot be read"))?;
        ensure!(
            !matches!(serde_json::from_str(&text), Ok(Header { format: 1 })),
            "{file} was made by a version without trust bundles, and its cluster cannot be taken \
             over: make a new one with `epochd init`, in another folder"
        );
        Self::parse(&text).map_err(|why| anyhow!("{file}: {why:#}; put the file back, {REPAIR}"))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let bootstrap: Self = serde_json::from_str(text)?;
        bootstrap.check()?;
        Ok(bootstrap)
    }

    /// Checks that a node of this version could start from this file.
    pub fn check(&self) -> anyhow::Result<()> {
        let Self { format, node, .. } = *self;
        ensure!(format == FORMAT, "format {format} is not {FORMAT}");
        if let Some(format) = self.raise_to {
            epochd_store::readable().check(Format(format))?;
        }
        let is_member = node != 0 && self.nodes.contains_key(&node);
        ensure!(is_member, "node {node} is not among the nodes");
        for addresses in self.nodes.values() {
            epochd_net::addresses::check_stored(addresses)?;
        }
        if let Some(signed) = self.bundle()? {
            let terms = signed.bundle().terms();
            let is_own = (terms.cluster, terms.incarnation) == (self.cluster_id, self.incarnation);
            ensure!(is_own, "its trust bundle is of another cluster");
            signed.check_first(&terms.root)?;
        }
        Ok(())
    }

    /// Fails if `folder` has a bootstrap file.
    pub fn check_absent(folder: &Path) -> anyhow::Result<()> {
        let dir = folder.display();
        ensure!(
            !Self::exists(folder),
            "{dir} has a seed already; init never overwrites one"
        );
        Ok(())
    }

    /// Writes the bootstrap file into `folder`, unless the folder already has one.
    pub fn write(&self, folder: &Path) -> anyhow::Result<()> {
        Self::check_absent(folder)?;
        epochd_net::tls::write_private(
            &folder.join(FILE_NAME),
            &serde_json::to_string_pretty(self)?,
        )
    }

    /// Returns the addresses of the node in `folder`, as it last stored them. The node may learn
    /// newer ones when it starts.
    pub fn stored_addresses(folder: &Path) -> anyhow::Result<Addresses> {
        let bootstrap = Self::read(folder)?.for_consensus();
        let mut members = StoredAddresses::read(folder, &bootstrap, None)?.members();
        Ok(members.remove(&bootstrap.node).unwrap_or_default())
    }

    /// This node's first addresses.
    pub fn addresses(&self) -> Addresses {
        self.nodes.get(&self.node).cloned().unwrap_or_default()
    }
}
