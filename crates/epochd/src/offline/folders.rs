//! The folders of an incarnation's first nodes, as `init` and `restore` create them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_core::{ClusterId, NodeId};
use epochd_consensus::Addresses;
use epochd_enrolment::{FIRST_NODES_MAX, git_ignore};
use epochd_net::addresses::check_wildcards;
use epochd_net::tls::{self, DevCertificates, PeerCa, PeerCertificates};
use epochd_node::bootstrap::{BootstrapFile, FirstTrust};

/// What a new peer CA and `--dev-certs` put beside the nodes' folders.
const PEER_CA_FILES: [&str; 2] = ["peer-ca-key.pem", "peer-ca.pem"];
const DEV_FILES: [&str; 4] = [
    "client-ca-key.pem",
    "client-ca.pem",
    "operator-key.pem",
    "operator.pem",
];

/// Parses the value of `--node`.
pub(crate) fn parse_node(text: &str) -> Result<(NodeId, Addresses), String> {
    let wrong = || format!("{text:?} is not of the form ID=CLIENT,PEER,ADMIN");
    let (id, addresses) = text.split_once('=').ok_or_else(wrong)?;
    let id = id.trim().parse().ok().filter(|id| *id > 0);
    let id = id.ok_or_else(wrong)?;
    let addresses: Vec<_> = addresses.split(',').collect();
    let [client, peer, admin] = addresses[..] else {
        return Err(wrong());
    };
    let addresses = epochd_net::addresses::parse(client, peer, admin);
    Ok((id, addresses.map_err(|error| error.to_string())?))
}

/// Collects the `--node` flags. Fails if two nodes have the same id, or if a node has an address
/// that the others could not dial.
pub(crate) fn by_id(given: &[(NodeId, Addresses)]) -> Result<BTreeMap<NodeId, Addresses>> {
    let nodes: BTreeMap<_, _> = given.iter().cloned().collect();
    ensure!(nodes.len() == given.len(), "two nodes have one id");
    check_wildcards(nodes.values())?;
    Ok(nodes)
}

pub(crate) fn check_count(count: usize) -> Result<()> {
    ensure!(
        (1..=FIRST_NODES_MAX).contains(&count),
        "{count} nodes; from 1 to {FIRST_NODES_MAX} can be made"
    );
    Ok(())
}

/// Fails if a node has, or ever had, this folder.
pub(crate) fn check_unused(folder: &Path) -> Result<()> {
    BootstrapFile::check_absent(folder)?;
    ensure!(
        !epochd_consensus::offline::has_been_served(folder),
        "{} has been a node's folder: put its seed.json back, or choose another folder",
        folder.display()
    );
    let certificates = folder.join(tls::FOLDER);
    ensure!(
        !certificates.exists(),
        "{} has certificates already; they are never overwritten: choose another folder",
        certificates.display()
    );
    Ok(())
}

/// Makes git ignore a node's folder.
pub(crate) fn keep_out_of_git(folder: &Path) -> Result<()> {
    git_ignore::whole_folder(folder).with_context(|| unignored(folder))
}

fn unignored(folder: &Path) -> String {
    format!("{} cannot be written", folder.join(".gitignore").display())
}

/// Folders that are checked, but not yet complete.
pub(crate) struct NewFolders<'a> {
    out: &'a Path,
    nodes: &'a BTreeMap<NodeId, Addresses>,
    pub(crate) paths: BTreeMap<NodeId, PathBuf>,
}

impl<'a> NewFolders<'a> {
    /// Checks that each node has its own addresses and an unused folder. Nothing is written yet, so
    /// that a mistake does not leave half a cluster.
    pub(crate) fn plan(out: &'a Path, nodes: &'a BTreeMap<NodeId, Addresses>) -> Result<Self> {
        check_count(nodes.len())?;
        let mut seen = BTreeSet::new();
        for address in nodes.values().flat_map(epochd_net::addresses::all) {
            ensure!(
                seen.insert(address),
                "{address} is given twice; every listener needs its own address"
            );
        }
        let path = |id: &NodeId| (*id, out.join(format!("node{id}")));
        let paths: BTreeMap<_, _> = nodes.keys().map(path).collect();
        paths.values().try_for_each(|path| check_unused(path))?;
        Ok(Self { out, nodes, paths })
    }

    pub(crate) fn write_certificates(
        &self,
        cluster_id: ClusterId,
        ca: &PeerCa,
        dev_certs: bool,
    ) -> Result<()> {
        let new_ca = PEER_CA_FILES.iter().filter(|_| !ca.is_given());
        for name in new_ca.chain(DEV_FILES.iter().filter(|_| dev_certs)) {
            let file = self.out.join(name);
            ensure!(
                !file.exists() && !file.is_symlink(),
                "{} is another cluster's, and is never overwritten: choose another folder. To sign \
                 with an existing peer CA, give --peer-ca-cert and --peer-ca-key",
                file.display()
            );
        }
        let is_new = !self.out.exists();
        let peers = PeerCertificates::begin(self.out, cluster_id, ca)?;
        let clients = dev_certs.then(|| DevCertificates::begin(self.out));
        let clients = clients.transpose()?;
        for (id, path) in &self.paths {
            peers.write(*id, path)?;
            if let Some(clients) = &clients {
                clients.write(&self.nodes[id], path)?;
            }
            keep_out_of_git(path)?;
        }
        git_ignore::keys(self.out, is_new).with_context(|| unignored(self.out))
    }

    /// Calls `fill` for each folder and then writes its bootstrap file, so that a folder with a
    /// bootstrap file is always complete. Returns the folders.
    pub(crate) fn write_bootstrap_files(
        self,
        trust: &FirstTrust,
        fill: impl Fn(&Path, &mut BootstrapFile) -> Result<()>,
    ) -> Result<Vec<PathBuf>> {
        for (id, path) in &self.paths {
            let mut bootstrap = BootstrapFile::new(*id, self.nodes.clone(), trust);
            fill(path, &mut bootstrap)?;
            bootstrap.write(path)?;
        }
        Ok(self.paths.into_values().collect())
    }
}
