//! Reads the nodes' metrics to count the snapshots and state caches that the nodes finish writing.
//! The metrics and the report call a state cache a checkpoint.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::system::NODES;
use crate::system::epochd::{Epochd, id};

/// How often the metrics are read. A node updates them once a second.
const INTERVAL: Duration = Duration::from_millis(500);

/// The counts of all nodes together.
pub(crate) struct Saves {
    /// Each node's admin address, and the indexes of its newest snapshot and state cache.
    nodes: Vec<(String, [u64; 2])>,
    pub(crate) snapshots: u32,
    pub(crate) state_caches: u32,
}

impl Saves {
    pub(crate) async fn from_now(cluster: &Epochd) -> Result<Self> {
        let mut nodes = Vec::new();
        for node in 0..NODES {
            let [.., admin] = cluster.cluster.addresses(id(node))?;
            let indexes = indexes(&admin).await?;
            nodes.push((admin, indexes));
        }
        Ok(Self {
            nodes,
            snapshots: 0,
            state_caches: 0,
        })
    }

    pub(crate) async fn count(&mut self) -> Result<()> {
        for (admin, last) in &mut self.nodes {
            let now = indexes(admin).await?;
            self.snapshots += u32::from(now[0] > last[0]);
            self.state_caches += u32::from(now[1] > last[1]);
            *last = now;
        }
        Ok(())
    }

    pub(crate) async fn keep_counting(&mut self) -> Result<Infallible> {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.count().await?;
        }
    }
}

async fn indexes(admin: &str) -> Result<[u64; 2]> {
    let mut stream = TcpStream::connect(admin).await?;
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {admin}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut metrics = String::new();
    wait::bounded("metrics arrive", stream.read_to_string(&mut metrics)).await??;
    let read = |name| gauge(&metrics, name).with_context(|| format!("no metric {name}"));
    Ok([
        read("epochd_snapshot_index")?,
        read("epochd_checkpoint_index")?,
    ])
}

fn gauge(metrics: &str, name: &str) -> Option<u64> {
    let mut lines = metrics.lines();
    let line = lines.find(|line| line.split(['{', ' ']).next() == Some(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_is_found_by_its_whole_name() {
        let metrics = "# TYPE index gauge\nindex_max{node=\"1\"} 9\nindex{node=\"1\"} 7\nbare 3\n";
        let found = ["index", "bare", "ind"].map(|name| gauge(metrics, name));
        assert_eq!(found, [Some(7), Some(3), None]);
    }
}
