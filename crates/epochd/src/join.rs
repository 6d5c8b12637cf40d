//! A new node's folder, from what the cluster says to it when it is added.
//!
//! What lets a node in is the certificate that the peers' CA signs for it, and then an operator, who has it
//! promoted. So what the cluster says is no secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use epoch_core::{ClusterId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use crate::addresses::Addresses;
use crate::init::PeerCa;
use crate::seed::Seed;
use crate::tls::{self, DevCertificates, PeerCertificates};

const PREFIX: &str = "epochd-join-";

/// What a cluster says to a node that is to join it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinToken {
    pub(crate) cluster_id: ClusterId,
    pub(crate) incarnation: Incarnation,
    /// The number that it is given.
    pub(crate) node: NodeId,
    /// All members, the new one included.
    pub(crate) nodes: BTreeMap<NodeId, Addresses>,
}

impl JoinToken {
    /// As text without spaces.
    pub(crate) fn to_text(&self) -> String {
        // Strings and numbers always serialise; the fallback parses nowhere.
        let json = serde_json::to_vec(self).unwrap_or_default();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let wrong = "the join token is not whole: copy all of what `epochctl member add` printed";
        let encoded = text.trim().strip_prefix(PREFIX).context(wrong)?;
        let json = URL_SAFE_NO_PAD.decode(encoded).context(wrong)?;
        serde_json::from_slice(&json).context(wrong)
    }
}

/// The command line of `epochd join`.
#[derive(Debug, Clone, Args)]
pub struct JoinArgs {
    /// The join token, as `epochctl member add` printed it.
    #[arg(value_name = "TOKEN")]
    pub token: String,
    /// The new node's data folder, which is made.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    #[command(flatten)]
    #[expect(
        missing_docs,
        reason = "a doc comment here would become the command's help"
    )]
    pub ca: PeerCa,
    /// Make a certificate for clients as well, signed by the CA that `epochd init --dev-certs` put into
    /// this folder.
    #[arg(long, value_name = "DIR")]
    pub dev_certs: Option<PathBuf>,
}

/// Runs `epochd join`; the node's number.
///
/// # Errors
/// The token is none, the folder is in use, or the CA is not that of the cluster's nodes.
pub fn run(args: &JoinArgs) -> anyhow::Result<NodeId> {
    let token = JoinToken::parse(&args.token)?;
    let folder = &args.data_dir;
    let unused = !Seed::exists(folder)
        && !crate::raft::has_been_served(folder)
        && !folder.join(tls::FOLDER).exists();
    ensure!(
        unused,
        "{} is a node's folder already: choose another one",
        folder.display()
    );
    ensure!(
        args.ca.peer_ca_cert.is_some(),
        "give --peer-ca-cert and --peer-ca-key: the other nodes accept a certificate of their CA only. \
         `epochd init` made both, beside the nodes' folders"
    );
    let own = token.nodes.get(&token.node);
    let own = own.context("the join token does not have its own node")?;
    let peers = PeerCertificates::begin(folder, token.cluster_id, &args.ca)?;
    peers.write(token.node, folder)?;
    if let Some(ca) = &args.dev_certs {
        DevCertificates::read(ca)?.write(own, folder)?;
    }
    Seed::joining(&token).write(folder)?;
    Ok(token.node)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_token_is_read_back_or_refused() {
        let token = JoinToken {
            cluster_id: ClusterId(Uuid::from_u128(1)),
            incarnation: Incarnation(Uuid::from_u128(2)),
            node: 4,
            nodes: BTreeMap::from([(4, Addresses::default())]),
        };
        let text = token.to_text();
        assert_eq!(JoinToken::parse(&format!(" {text}\n")).unwrap(), token);
        for bad in ["", "x", PREFIX, &text[..text.len() - 4]] {
            let refused = JoinToken::parse(bad).unwrap_err().to_string();
            assert!(refused.contains("not whole"), "{refused}");
        }
    }
}
