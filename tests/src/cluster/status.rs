//! What the nodes report: readiness, the leader, log indexes and metrics.

use anyhow::{Context as _, Result, bail, ensure};

use super::{Cluster, number};
use crate::json_client::JsonClient;
use crate::{eventually, scale, wait};

impl Cluster {
    /// Waits until a node is ready. Fails at once if it exits.
    pub async fn ready(&mut self, id: u64) -> Result<()> {
        let ready = self.ready_or_exited(id).await;
        let ready = ready.with_context(|| self.log_tail(id))?;
        ensure!(ready, "node {id} has exited: {}", self.log_tail(id));
        Ok(())
    }

    /// Waits until a node is ready (true) or has exited (false).
    pub async fn ready_or_exited(&mut self, id: u64) -> Result<bool> {
        let client = self.client(id)?.without_retries();
        wait::until(&format!("node {id} is ready"), async || {
            let is_running = self.is_running(id)?;
            if is_running {
                client.get("/readyz", &[]).await?.ok_text()?;
            }
            Ok(is_running)
        })
        .await
    }

    /// Waits until every running node is ready.
    pub async fn all_ready(&mut self) -> Result<()> {
        for id in self.running() {
            self.ready(id).await?;
        }
        Ok(())
    }

    /// Waits until a running node is ready and reports itself as the leader. Returns its id.
    pub async fn leader(&self) -> Result<u64> {
        self.leader_among(&self.running()).await
    }

    /// Like [`leader`](Self::leader), but asks only the nodes `ids`.
    pub async fn leader_among(&self, ids: &[u64]) -> Result<u64> {
        wait::until("a node leads", async || {
            for &id in ids {
                let client = self.client(id)?.without_retries();
                let leads = client
                    .cluster()
                    .await
                    .is_ok_and(|status| status["leader"] == id);
                if leads && client.get("/readyz", &[]).await?.status == 200 {
                    return Ok(id);
                }
            }
            bail!("none of {ids:?} is a ready leader")
        })
        .await
    }

    /// The leader's client listener.
    pub async fn leader_client(&self) -> Result<JsonClient> {
        self.client(self.leader().await?).cloned()
    }

    /// The leader and the two followers of a cluster of three.
    pub async fn roles(&self) -> Result<[u64; 3]> {
        let leader = self.leader().await?;
        match self.all_but(leader)[..] {
            [one, other] => Ok([leader, one, other]),
            _ => bail!("the cluster does not have three nodes"),
        }
    }

    /// The last log index that a node has applied.
    pub async fn applied(&self, id: u64) -> Result<u64> {
        number(&self.client(id)?.cluster().await?, "applied")
    }

    /// The term and the leader that a node reports. A term can have several leaders in turn.
    pub async fn leadership(&self, id: u64) -> Result<(u64, u64)> {
        let status = self.client(id)?.cluster().await?;
        Ok((number(&status, "term")?, number(&status, "leader")?))
    }

    /// Waits until the running nodes agree on the leadership and have applied the same entries.
    pub async fn agreed(&self) -> Result<()> {
        wait::until("all nodes agree", async || {
            let mut views = Vec::new();
            for id in self.running() {
                let status = self.client(id)?.cluster().await?;
                let view = ["applied", "term", "leader"].map(|field| number(&status, field));
                views.push(view.into_iter().collect::<Result<Vec<_>>>()?);
            }
            views.dedup();
            ensure!(views.len() == 1, "they differ: {views:?}");
            Ok(())
        })
        .await
    }

    /// Makes a node purge every entry that it has applied, so that a stopped peer needs a snapshot.
    /// Returns the size of the node's newest snapshot in bytes.
    ///
    /// A node purges only up to the earlier of two snapshots. A backup triggers a snapshot if an entry
    /// was applied since the last one.
    pub async fn purge_log(&self, id: u64) -> Result<u64> {
        let node = self.client(id)?;
        let applied = self.applied(id).await?;
        let mut snapshot_bytes = 0;
        for _ in 0..2 {
            node.open("purge", "1h").await?;
            self.agreed().await?;
            let chunk = scale::client(node.url())?.backup().await?.next().await?;
            snapshot_bytes = chunk.context("the backup is empty")?.total_bytes;
        }
        eventually!(self.metric(id, "epochd_purged_index").await? >= applied);
        Ok(snapshot_bytes)
    }

    /// The value of a counter or gauge that has one series.
    pub async fn metric(&self, id: u64, name: &str) -> Result<u64> {
        self.labelled_metric(id, name, &[]).await
    }

    /// Returns the value of the series that has all of `labels`, each written as `key="value"`.
    pub async fn labelled_metric(&self, id: u64, name: &str, labels: &[&str]) -> Result<u64> {
        let metrics = self.admin(id)?.get("/metrics", &[]).await?.ok_text()?;
        let prefix = format!("{name}{{");
        let mut series = metrics.lines().filter(|line| line.starts_with(&prefix));
        let line = series.find(|line| labels.iter().all(|label| line.contains(label)));
        let value = line.and_then(|line| line.rsplit(' ').next());
        Ok(value.with_context(|| format!("no {name}"))?.parse()?)
    }
}
