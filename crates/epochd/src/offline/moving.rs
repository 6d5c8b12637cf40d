//! `epochd move`: tells a stopped node its own new addresses, and those of its peers.
//!
//! The command changes neither the log nor the state, so it needs no quorum, and the nodes need not
//! agree.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use epoch_core::NodeId;
use epochd_consensus::offline::StoredAddresses;
use epochd_net::addresses::{AddressChange, check_free, check_wildcards};
use epochd_node::bootstrap::BootstrapFile;

use crate::offline::inspect;

/// The command line of `epochd move`.
#[derive(Debug, Clone, Args)]
pub struct MoveArgs {
    /// The node's data folder. The node must not be running.
    #[arg(long, env = "EPOCHD_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    /// A member's new addresses: ID=HOST, which keeps its ports, or ID=CLIENT,PEER,ADMIN. Repeat it for
    /// each member that moves. Without it, the command only prints the members.
    #[arg(long, value_name = "ID=ADDRESSES", value_parser = parse_move)]
    node: Vec<(NodeId, AddressChange)>,
}

fn parse_move(text: &str) -> Result<(NodeId, AddressChange), String> {
    let wrong = "write ID=HOST or ID=CLIENT,PEER,ADMIN, as in 1=node-a";
    let (id, addresses) = text.split_once('=').ok_or(wrong)?;
    let id = id.trim().parse().ok().ok_or(wrong)?;
    let change = match addresses.split(',').collect::<Vec<_>>()[..] {
        [host] => AddressChange::new(host, host, host),
        [client, peer, admin] => AddressChange::new(client, peer, admin),
        _ => return Err(wrong.to_owned()),
    };
    Ok((id, change.map_err(|error| error.to_string())?))
}

/// Runs `epochd move`, and returns the lines to print.
///
/// # Errors
/// Fails if the node is running, an id belongs to no member, two members would share an address, or
/// the folder cannot be used. Nothing is changed then.
pub fn run(args: &MoveArgs) -> anyhow::Result<String> {
    let folder = &args.data_dir;
    let bootstrap = BootstrapFile::read(folder)?.for_consensus();
    let me = bootstrap.node;
    let _lock = inspect::lock(folder).context("stop the node first")?;
    let newest = inspect::read_locked(folder, None)?.newest;
    let stored = StoredAddresses::read(folder, &bootstrap, newest.as_ref().map(|(_, meta)| meta))?;
    let mut old = stored.members();
    let is_named = |id: &NodeId| *id == me || args.node.iter().any(|(named, _)| named == id);
    old.retain(|id, _| is_named(id) || !stored.is_unlisted(*id));

    let mut moves = BTreeMap::new();
    for (id, change) in &args.node {
        let known = old.get(id).with_context(|| {
            let ids = old
                .keys()
                .map(NodeId::to_string)
                .collect::<Vec<_>>()
                .join(", ");
            format!("this node knows no member {id}, only {ids}: correct the id, or leave it out")
        })?;
        let earlier = moves.insert(*id, change.applied_to(known)?);
        ensure!(earlier.is_none(), "node {id} is given twice");
    }
    let mut new = old.clone();
    new.extend(moves.clone());
    if !moves.is_empty() {
        check_wildcards(new.values())?;
        for (id, addresses) in &moves {
            check_free(*id, addresses, &new)?;
        }
        give_to_owner(&stored.store_moves(moves)?, folder)?;
    }

    let lines = new.iter().zip(old.values()).map(|((id, new), old)| {
        let which = if *id == me { " (this one)" } else { "" };
        match new == old {
            true => format!("node {id}{which} is at {new}"),
            false => format!("node {id}{which} moves to {new}, from {old}"),
        }
    });
    Ok(lines.into_iter().collect::<Vec<_>>().join("\n"))
}

/// Gives a new file to the owner of the data folder's bootstrap file. Under sudo, the file would
/// otherwise belong to root, and the service could not read it.
fn give_to_owner(file: &Path, folder: &Path) -> anyhow::Result<()> {
    let owner = BootstrapFile::path(folder).metadata()?;
    if file.metadata()?.uid() == 0 && owner.uid() != 0 {
        lchown(file, Some(owner.uid()), Some(owner.gid()))
            .with_context(|| format!("{} cannot be given to the node's user", file.display()))?;
    }
    Ok(())
}
