//! `epochd join`: creates the folder of a new member from its join token.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::Args;
use epochd_net::tls::{DevCertificates, PeerCa, PeerCertificates};
use epochd_node::bootstrap::{BootstrapFile, JoinToken};

use crate::created::CreatedFolders;
use crate::folders;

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
/// The token is invalid, the folder is in use, or the CA cannot be used.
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
    let peers = PeerCertificates::begin(folder, token.cluster_id, &args.ca)?;
    peers.write(token.node, folder)?;
    if let Some(ca) = &args.dev_certs {
        DevCertificates::read(ca)?.write(own, folder)?;
    }
    BootstrapFile::joining(&token).write(folder)?;
    let node = token.node;
    Ok(CreatedFolders {
        folders: vec![folder.clone()],
        advice: vec![format!(
            "Start node {node} with `epochd serve`. Then `epochctl member promote {node}` or \
             `epochctl member replace` makes it a voter."
        )],
    })
}
