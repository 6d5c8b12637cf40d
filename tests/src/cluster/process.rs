//! Starting all nodes, and changing the leader.

use anyhow::{Result, ensure};
use serde_json::json;

use super::Cluster;
use crate::procfs;

impl Cluster {
    /// Starts every node that is down, and waits until all are ready.
    pub async fn start_all(&mut self) -> Result<()> {
        for id in self.ids() {
            if !self.running().contains(&id) {
                self.start_node(id)?;
            }
        }
        self.all_ready().await
    }

    /// Like [`start_all`](Self::start_all), but takes and returns the cluster.
    pub async fn started(mut self) -> Result<Self> {
        self.start_all().await?;
        Ok(self)
    }

    /// Kills the leader, waits for another, and restarts the killed node. Returns the new leader.
    pub async fn replace_leader(&mut self) -> Result<u64> {
        let old = self.leader().await?;
        self.kill(old)?;
        let new = self.leader().await?;
        self.start_all().await?;
        Ok(new)
    }

    /// Ends the current leadership, and waits for the next. A stopped node stays down.
    pub async fn change_leader(&mut self, how: LeaderChange) -> Result<u64> {
        let leader = self.leader().await?;
        match how {
            LeaderChange::Transfer => {
                self.client(leader)?.transfer_leader(&json!({})).await?;
            }
            LeaderChange::Terminate => ensure!(self.terminate(leader).await?.success()),
            LeaderChange::Kill => self.kill(leader)?,
        }
        self.leader().await
    }

    /// A running node's resident memory.
    pub fn resident_bytes(&self, id: u64) -> Result<u64> {
        procfs::resident_bytes(self.pid(id)?)
    }
}

/// A way to end a leadership.
#[derive(Debug, Clone, Copy)]
pub enum LeaderChange {
    /// An operator's leader transfer.
    Transfer,
    /// SIGTERM.
    Terminate,
    /// SIGKILL.
    Kill,
}
