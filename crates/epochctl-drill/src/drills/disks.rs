//! In these drills, disks are full or slow.

use anyhow::{Result, ensure};
use epoch_proto::v1;
use tokio::time::sleep;

use crate::load::TTL;
use crate::own::OwnCluster;
use crate::run::Run;

/// A node's exit code after a fatal failure.
const EXIT_FATAL: i32 = 70;

pub(super) async fn full(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [leader, ..] = own.roles(&mut run.random).await?;
    let logged = own.raw_log(leader)?.len();
    run.log
        .fault(format!("the disk of leader {leader} takes no more writes"));
    own.fill_disk(leader)?;
    let stops = async {
        let status = own.exited(leader).await?;
        let said = own.raw_log(leader)?.split_off(logged);
        ensure!(
            status.code() == Some(EXIT_FATAL),
            "it ended with {status}: {said}"
        );
        ensure!(said.contains("File too large"), "it logged: {said}");
        Ok(())
    };
    run.log
        .expect(format!("node {leader} stops, and logs why"), stops.await)?;
    own.expect_leader_besides(leader).await?;
    run.expect_grants("grants resume").await?;
    own.recover(format!("node {leader} has space, and is back"))
        .await
}

pub(super) async fn slow(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [leader, ..] = own.roles(&mut run.random).await?;
    run.log
        .fault(format!("each flush of leader {leader} takes 2 s"));
    own.slow_disk(leader, 2_000)?;
    let slowness = sleep(TTL + TTL / 5);
    own.expect_leader_besides(leader).await?;
    slowness.await;
    run.expect_grants("the other nodes grant").await?;
    own.slow_disk(leader, 0)?;
    own.recover(format!("the disk of node {leader} is fast"))
        .await
}

pub(super) async fn throttled(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let leadership = own.leadership().await?;
    let ids = own.ids();
    let slow_all = |delay_ms| ids.iter().try_for_each(|id| own.slow_disk(*id, delay_ms));
    run.log.fault("each flush of every node takes 400 ms");
    slow_all(400)?;
    run.expect_grants("grants go on").await?;
    let is_slow = |node: &v1::Node| node.flush_us >= Some(400_000);
    own.expect_reported("the slow flushes", is_slow).await?;
    run.log.fault("each flush of every node takes 1.2 s");
    slow_all(1_200)?;
    sleep(TTL + TTL / 5).await;
    slow_all(0)?;
    own.expect_no_election(leadership).await?;
    own.recover("all disks are fast").await
}
