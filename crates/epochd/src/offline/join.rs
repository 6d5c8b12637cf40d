//! `epochd join`: creates the folder of a new member from its join token.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use epochd_net::tls::{DevCertificates, PeerCa, PeerCertificates};
use epochd_node::bootstrap::{BootstrapFile, JoinToken};

use crate::offline::created::CreatedFolders;
use crate::offline::folders;

/// The command line of `epochd join`.
#[derive(Debug, Clone, Args)]
pub struct JoinArgs {
    /// The join token, as `epochctl member add` printed it.
    #[arg(value_name = "TOKEN")]
    token: String,
    /// The new node's data folder, which is created.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    ca: PeerCa,
    /// Also create a certificate for the client listener, signed by the CA that `epochd init
    /// --dev-certs` put into this folder.
    #[arg(long, value_name = "DIR")]
    dev_certs: Option<PathBuf>,
}

/// Runs `epochd join`.
///
/// # Errors
/// Fails if the token is invalid, the folder is in use, or the CA is unusable or not the cluster's.
/// Nothing is written then.
pub fn run(args: &JoinArgs) -> anyhow::Result<CreatedFolders> {
    let token = JoinToken::parse(&args.token)?;
    let folder = &args.data_dir;
    ensure!(
        folders::check_unused(folder).is_ok(),
        "{} is a node's folder already: choose another one",
        folder.display()
    );
    ensure!(
        args.ca.is_given(),
        "give --peer-ca-cert and --peer-ca-key: the other nodes accept a certificate of their CA only. \
         `epochd init` made both, beside the nodes' folders"
    );
    let own = token.nodes.get(&token.node);
    let own = own.context("the join token does not have its own node")?;
    let trust = token.peer_trust.as_ref().context(
        "the join token names no peer CA, so a release before 0.2.0 made it: upgrade the cluster, and \
         add the member again (upgrade step \"Stop a cluster older than 0.2.0\" in the changelog of 0.3.0)",
    )?;
    let peers = PeerCertificates::begin(folder, token.cluster_id, &args.ca)?;
    let clients = args
        .dev_certs
        .as_deref()
        .map(DevCertificates::read)
        .transpose()?;
    let node = token.node;
    let mut advice = Vec::new();
    let written = peers.write_if_trusted(node, folder, trust);
    let missing = written.context("no node was made with this --peer-ca-cert")?;
    if missing > 0 {
        advice.push(format!(
            "--peer-ca-cert lacks {missing} of the CAs that the cluster trusts. If any node has or \
             gets a certificate from those, copy its tls/peer-ca.pem to the new node."
        ));
    }
    if let Some(clients) = clients {
        clients.write(own, folder)?;
    }
    folders::keep_out_of_git(folder)?;
    BootstrapFile::joining(&token).write(folder)?;
    advice.push(format!(
        "Start node {node} with `epochd serve`. Then `epochctl member promote {node}` or \
         `epochctl member replace` makes it a voter."
    ));
    Ok(CreatedFolders {
        folders: vec![folder.clone()],
        advice,
    })
}
