//! Plain gRPC channels to a cluster's nodes.

use std::time::Duration;

use anyhow::Result;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::Cluster;

/// The longest that one gRPC try may take.
const TRY_BOUND: Duration = Duration::from_secs(5);

/// Returns a gRPC channel to `url`, which connects at its first use.
pub fn channel(url: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(url.to_owned())?.timeout(TRY_BOUND);
    Ok(endpoint.connect_timeout(TRY_BOUND).connect_lazy())
}

/// A new channel to each node.
pub fn channels(cluster: &Cluster) -> Result<Vec<Channel>> {
    let nodes = cluster.clients();
    nodes.iter().map(|node| channel(node.url())).collect()
}
