//! In this drill, the leader's heartbeats get through, but its large log entries do not.

use anyhow::{Result, ensure};
use epoch_client::v1;
use futures::future::try_join_all;

use crate::caller::{HeldGrant, RecordedSession};
use crate::launcher::proxy::Pass;
use crate::launcher::wait;
use crate::own::OwnCluster;
use crate::run::Run;

/// The number of writers. Together, their records fill an entry that is too large for the
/// connection that carries heartbeats.
const WRITERS: u64 = 48;
const RECORD_BYTES: usize = 4_096;
/// A TTL that outlasts the drill, so that no keepalives are needed.
const TTL: std::time::Duration = wait::BOUND.saturating_mul(10);

struct Writers {
    session: RecordedSession,
    grants: Vec<HeldGrant>,
}

impl Writers {
    async fn gather(run: &mut Run) -> Result<Self> {
        let session = run.caller.open(TTL).await?;
        let mut grants = Vec::new();
        for request_id in 1..=WRITERS {
            grants.push(
                session
                    .acquire(&run.new_scope("record")?, request_id, None)
                    .await?,
            );
        }
        Ok(Self { session, grants })
    }

    /// Writes one record for each grant, all at once.
    async fn write(&self, run: &Run) -> Result<()> {
        let mut random = run.random.clone();
        let writes = self.grants.iter().map(|grant| {
            run.client().record_put(v1::PutRecordRequest {
                scope: grant.scope.to_string(),
                epoch: grant.epoch.get(),
                session_id: self.session.id.to_string(),
                value: (0..RECORD_BYTES).map(|_| random.u8(..)).collect(),
                ..v1::PutRecordRequest::default()
            })
        });
        Ok(try_join_all(writes).await.map(drop)?)
    }
}

pub(super) async fn run(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let writers = Writers::gather(run).await?;
    without_new_connections(run, own, &writers).await?;
    without_large_writes(run, own, &writers).await?;
    writers.session.close().await
}

async fn without_new_connections(run: &Run, own: &mut OwnCluster, writers: &Writers) -> Result<()> {
    // Cut all connections. While there are only small log entries, the leader does not reopen the
    // connections for large ones.
    own.proxies.cut();
    run.calm().await?;
    let (_, leader) = own.leadership().await?;
    run.log
        .fault(format!("leader {leader} can open no new connection"));
    own.proxies.refuse_new(own, leader)?;
    let is_reported = async || {
        writers.write(run).await?;
        let nodes = own.status(leader).await?.nodes;
        ensure!(
            nodes.iter().any(|node| !node.cannot_connect.is_empty()),
            "the status has {nodes:?}"
        );
        Ok(())
    };
    let what = "large records are written, and the status names the fault";
    run.log.expect(what, wait::until(what, is_reported).await)?;
    run.expect_grants("grants go on").await?;
    own.proxies.pass(Pass::All);
    own.recover(format!("node {leader} can connect")).await
}

async fn without_large_writes(run: &Run, own: &mut OwnCluster, writers: &Writers) -> Result<()> {
    let (_, leader) = own.leadership().await?;
    run.log
        .fault(format!("the large packets of leader {leader} are lost"));
    for peer in own.all_but(leader) {
        own.proxies
            .pass_between(own, leader, peer, Pass::SmallWrites)?;
    }
    let is_replaced = async || {
        writers.write(run).await?;
        ensure!(own.leadership().await?.1 != leader, "it still leads");
        Ok(())
    };
    let what = "another node leads, and large records are written";
    run.log.expect(what, wait::until(what, is_replaced).await)?;
    run.expect_grants("grants resume").await?;
    own.proxies.pass(Pass::All);
    own.recover("the network is whole").await
}
