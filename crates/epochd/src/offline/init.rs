//! `epochd init`: creates a cluster's root key, and for each of its first nodes a folder with a
//! bootstrap file, a certificate and a signing key.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use epoch_core::{ClusterId, Incarnation, NodeId, RootKey};
use epochd_consensus::Addresses;
use epochd_machine::Format;
use epochd_net::tls::PeerCa;
use uuid::Uuid;

use crate::offline::created::CreatedFolders;
use crate::offline::first_trust::{OPERATOR_TOKEN_FILE, ROOT_KEY_FILE, TrustArgs};
use crate::offline::folders::{self, NewFolders, parse_node};

/// The ports of node 1. The ports of node n are higher by n - 1. The bootstrap files fix the ports.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct FirstPorts {
    /// Node 1's port for clients, chosen when the folders are made. With 0, `epochd dev` takes free
    /// ports for all listeners [default: 7600].
    #[arg(
        long,
        visible_alias = "port",
        env = "EPOCHD_CLIENT_PORT",
        value_name = "PORT"
    )]
    client_port: Option<u16>,
    /// Node 1's port for the other nodes [default: 7610].
    #[arg(long, env = "EPOCHD_PEER_PORT", value_name = "PORT")]
    peer_port: Option<u16>,
    /// Node 1's port for metrics [default: 7620].
    #[arg(long, env = "EPOCHD_ADMIN_PORT", value_name = "PORT")]
    admin_port: Option<u16>,
}

impl FirstPorts {
    /// Returns the client, peer and admin ports of the node that comes `n` places after the first.
    /// Port 0 means any free port.
    pub fn of_node(self, n: u16) -> anyhow::Result<[u16; 3]> {
        let any = self.client_port.filter(|port| *port == 0);
        let port = |given: Option<u16>, default| match given.or(any).unwrap_or(default) {
            0 => Ok(0),
            first => first.checked_add(n).context("the ports go beyond 65535"),
        };
        Ok([
            port(self.client_port, 7600)?,
            port(self.peer_port, 7610)?,
            port(self.admin_port, 7620)?,
        ])
    }

    /// Whether node 1's `addresses` use the ports that were given.
    pub fn match_node(self, addresses: &Addresses) -> bool {
        let fits = |port: Option<u16>, address: &str| {
            port.is_none_or(|port| port == 0 || address.ends_with(&format!(":{port}")))
        };
        fits(self.client_port, &addresses.client)
            && fits(self.peer_port, &addresses.peer)
            && fits(self.admin_port, &addresses.admin)
    }
}

/// The command line of `epochd init`.
#[derive(Debug, Clone, Args)]
pub struct InitArgs {
    /// Write the seed folders here, as node1, node2 and so on.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How many nodes, all on one host: 1 to 9. An even number tolerates no more failures than the
    /// odd one below it.
    #[arg(long, default_value_t = 3, conflicts_with = "node")]
    nodes: u16,
    /// The host that all nodes are on.
    #[arg(long, default_value = "127.0.0.1", conflicts_with = "node")]
    host: String,
    #[command(flatten)]
    ports: FirstPorts,
    /// One node with its addresses: ID=CLIENT,PEER,ADMIN, each host:port. Once for each node.
    #[arg(long, value_name = "ID=CLIENT,PEER,ADMIN", value_parser = parse_node)]
    node: Vec<(NodeId, Addresses)>,
    #[command(flatten)]
    options: InitOptions,
}

/// The options of a new cluster, other than its nodes.
#[derive(Debug, Clone, Default, Args)]
pub struct InitOptions {
    #[command(flatten)]
    ca: PeerCa,
    /// Also create certificates to try out client TLS: a CA, one for each node's client and metrics
    /// addresses, and one for an operator.
    #[arg(long)]
    dev_certs: bool,
    #[command(flatten)]
    trust: TrustArgs,
}

impl InitOptions {
    /// The defaults with `--open`: the cluster has no permissions.
    #[must_use]
    pub fn open() -> Self {
        let mut options = Self::default();
        options.trust.open = true;
        options
    }
}

/// Addresses of `count` nodes on one host.
///
/// # Errors
/// Fails if there are no nodes or too many, or if a port would be beyond 65535.
pub fn on_one_host(
    host: &str,
    count: u16,
    ports: FirstPorts,
) -> anyhow::Result<BTreeMap<NodeId, Addresses>> {
    folders::check_count(count.into())?;
    let host = match host.trim() {
        bare if bare.parse::<Ipv6Addr>().is_ok() => format!("[{bare}]"),
        host => host.to_owned(),
    };
    (0..count)
        .map(|n| {
            let [client, peer, admin] = ports.of_node(n)?.map(|port| format!("{host}:{port}"));
            let addresses = epochd_net::addresses::parse(&client, &peer, &admin)?;
            Ok((NodeId::from(n) + 1, addresses))
        })
        .collect()
}

/// Creates a new cluster, and returns its nodes' folders.
///
/// # Errors
/// Fails if a folder already has a bootstrap file or certificates, or cannot be written, or if the
/// CA cannot be used.
pub fn create_cluster(
    out: &Path,
    nodes: &BTreeMap<NodeId, Addresses>,
    options: &InitOptions,
) -> anyhow::Result<Vec<PathBuf>> {
    let cluster_id = ClusterId(Uuid::new_v4());
    let incarnation = Incarnation(Uuid::now_v7());
    let folders = NewFolders::plan(out, nodes)?;
    options.trust.check(out)?;
    folders.write_certificates(cluster_id, &options.ca, options.dev_certs)?;
    let trust = options
        .trust
        .create(out, cluster_id, incarnation, &folders.paths)?;
    folders.write_bootstrap_files(&trust, |_, bootstrap| {
        bootstrap.raise_to = Some(Format::NEWEST.0);
        Ok(())
    })
}

/// Runs `epochd init`.
///
/// # Errors
/// Fails if the nodes do not form a cluster, or if a folder cannot be written.
pub fn run(args: &InitArgs) -> anyhow::Result<CreatedFolders> {
    let nodes = match args.node.is_empty() {
        true => on_one_host(&args.host, args.nodes, args.ports)?,
        false => folders::by_id(&args.node)?,
    };
    let folders = create_cluster(&args.out, &nodes, &args.options)?;
    let root_key = args.out.join(ROOT_KEY_FILE);
    let pin = RootKey::from_json(&std::fs::read(&root_key)?)?.pin();
    let mut advice = vec![
        format!(
            "{} is the root key: keep it offline. No node needs it, and anyone who has it can \
             forge certificates.",
            root_key.display()
        ),
        format!("Resources pin {pin}"),
    ];
    if let Some(key) = args.options.ca.new_key_file(&args.out) {
        advice.push(format!(
            "{} signs the certificates by which nodes authenticate each other: keep it offline, \
             and give no node a copy. It is needed to renew them.",
            key.display()
        ));
    }
    advice.push(match args.options.trust.open {
        true => "The cluster is open: anyone who reaches a node may do everything.".to_owned(),
        false => format!(
            "{} is the first operator's token, for --token-file. Without it, nobody can operate \
             the cluster. Workers need permissions: `epochctl permission grant`.",
            args.out.join(OPERATOR_TOKEN_FILE).display()
        ),
    });
    Ok(CreatedFolders { folders, advice })
}

#[cfg(test)]
mod tests {
    use epochd_node::bootstrap::BootstrapFile;
    use epochd_node::login::token_hash::hash_of_token;

    use super::*;

    #[test]
    fn a_node_is_an_id_and_three_addresses() {
        let (id, addresses) = parse_node("2=a:1,b:2,[::1]:3").unwrap();
        assert_eq!((id, addresses.admin.as_str()), (2, "[::1]:3"));
        for bad in [
            "",
            "2",
            "0=a:1,b:2,c:3",
            "x=a:1,b:2,c:3",
            "2=a:1,b:2",
            "2=a:1,b:2,c",
        ] {
            assert!(parse_node(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_bootstrap_files_share_one_cluster_bundle_and_operator_and_nothing_is_overwritten() {
        let out = tempfile::tempdir().unwrap();
        let out = out.path();
        assert!(
            BootstrapFile::read(out)
                .unwrap_err()
                .to_string()
                .contains("epochd init")
        );
        let nodes = on_one_host("127.0.0.1", 3, FirstPorts::default()).unwrap();
        let mut options = InitOptions::default();
        options.trust.times.key_max_age = options.trust.times.bundle_lifetime;
        assert!(create_cluster(out, &nodes, &options).is_err());
        options.trust = TrustArgs::default();
        let folders = create_cluster(out, &nodes, &options).unwrap();
        // Reading a bootstrap file verifies the root key's signature of its bundle.
        let mut bootstrap = BootstrapFile::read(&folders[0]).unwrap();
        assert_eq!((&bootstrap.nodes, folders.len()), (&nodes, 3));
        for (node, folder) in (1..).zip(&folders) {
            bootstrap.node = node;
            assert_eq!(BootstrapFile::read(folder).unwrap(), bootstrap);
        }
        assert_eq!(
            bootstrap.bundle().unwrap().unwrap().bundle().nodes().len(),
            3
        );
        let token = std::fs::read_to_string(out.join(OPERATOR_TOKEN_FILE)).unwrap();
        assert_eq!(
            bootstrap.operator.unwrap().token,
            hash_of_token(token.trim())
        );
        assert!(NewFolders::plan(out, &nodes).is_err() && options.trust.check(out).is_err());
    }
}
