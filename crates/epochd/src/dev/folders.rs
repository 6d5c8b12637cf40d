//! The folders and ports of `epochd dev`'s nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::offline::init::{FirstPorts, InitOptions, create_cluster};
use anyhow::{Context as _, ensure};
use epochd_enrolment::git_ignore;
use epochd_node::bootstrap::BootstrapFile;
use tokio::net::TcpListener;

use crate::listeners::BoundSockets;

const NODES: u16 = 3;
const HOST: &str = "127.0.0.1";

/// Returns the nodes' folders, and creates them at the first start. The new bootstrap files record
/// the nodes' ports permanently. So the ports are bound first, and the sockets are kept in `bound`,
/// so that no other process can take them.
pub(super) async fn open(
    data_dir: &Path,
    count: Option<u16>,
    ports: FirstPorts,
    bound: &mut BoundSockets,
) -> anyhow::Result<Vec<PathBuf>> {
    let folder = |id: usize| data_dir.join(format!("node{id}"));
    if !BootstrapFile::exists(&folder(1)) {
        let mut nodes = BTreeMap::new();
        for n in 0..count.unwrap_or(NODES) {
            let [client, peer, admin] = ports.of_node(n)?;
            let addresses = epochd_consensus::Addresses {
                client: bind(client, "--client-port", bound).await?,
                peer: bind(peer, "--peer-port", bound).await?,
                admin: bind(admin, "--admin-port", bound).await?,
            };
            nodes.insert(u64::from(n) + 1, addresses);
        }
        // This fails if another node's folder has a bootstrap file, because the new files would
        // belong to another cluster.
        return create_cluster(data_dir, &nodes, &InitOptions::open());
    }
    let bootstrap = BootstrapFile::read(&folder(1))?;
    // An earlier version may have made the folder.
    if let Err(error) = git_ignore::keys(data_dir, false) {
        tracing::warn!(%error, "no .gitignore was written: keep the root key out of git");
    }
    let made = bootstrap.addresses();
    let nodes = bootstrap.nodes.len();
    let data_dir = data_dir.display();
    ensure!(
        ports.match_node(&made),
        "{data_dir} was made for {}, {} and {}: omit the port flags, or choose another --data-dir",
        made.client,
        made.peer,
        made.admin
    );
    ensure!(
        count.is_none_or(|count| usize::from(count) == nodes),
        "{data_dir} was made with --nodes {nodes}: omit the flag, or choose another --data-dir"
    );
    Ok((1..=nodes).map(folder).collect())
}

async fn bind(port: u16, flag: &str, bound: &mut BoundSockets) -> anyhow::Result<String> {
    let socket = TcpListener::bind((HOST, port)).await.with_context(|| {
        format!(
            "cannot listen on {HOST}:{port}: stop what uses it (another epochd dev?), give another \
             {flag}, or take free ports with --port 0"
        )
    })?;
    let address = socket.local_addr()?.to_string();
    bound.insert(address.clone(), socket);
    Ok(address)
}
