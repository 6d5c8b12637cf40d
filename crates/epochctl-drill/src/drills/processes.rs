//! In these drills, nodes are killed and paused.

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::maintenance::transfer_to;
use crate::load::TTL;
use crate::own::OwnCluster;
use crate::run::Run;

/// Expects that the running nodes elect a leader whose term and id, as a pair, are higher than
/// `before`. Then expects that grants resume.
async fn expect_election(run: &Run, own: &OwnCluster, before: (u64, u64)) -> Result<()> {
    let elected = async {
        let now @ (term, node) = own.leadership_among(&own.running()).await?;
        ensure!(now > before, "node {node} leads in term {term} again");
        Ok(())
    };
    run.log.expect("a leader is elected anew", elected.await)?;
    run.expect_grants("grants resume").await
}

pub(super) async fn leader_kill(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    // A leader that restarts at once may win the next election itself.
    for restarts_at_once in [false, true] {
        run.sleep_ms(0..=1_000).await;
        let before @ (_, leader) = own.leadership_among(&own.ids()).await?;
        run.log.fault(format!("leader {leader} is killed"));
        own.kill(leader)?;
        if restarts_at_once {
            own.start_node(leader)?;
        }
        expect_election(run, own, before).await?;
        own.recover(format!("node {leader} is back")).await?;
    }
    Ok(())
}

pub(super) async fn cluster_kill(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    for (count, victims) in [(2, "the leader and a follower"), (3, "all nodes")] {
        run.sleep_ms(0..=1_000).await;
        let nodes = own.roles(&mut run.random).await?;
        let before = own.leadership_among(&own.ids()).await?;
        run.log.fault(format!("{victims} are killed"));
        for id in &nodes[..count] {
            own.kill(*id)?;
        }
        // Restart only enough nodes for a majority, including the old leader. No election can then
        // succeed without the old leader's vote.
        for id in &nodes[..count - 1] {
            own.start_node(*id)?;
        }
        expect_election(run, own, before).await?;
        own.recover("all nodes are back").await?;
    }
    Ok(())
}

pub(super) async fn leader_pause(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [leader, ..] = own.roles(&mut run.random).await?;
    run.log.fault(format!("leader {leader} is paused"));
    own.pause(leader)?;
    let pause = sleep(3 * TTL);
    own.expect_leader_besides(leader).await?;
    run.expect_grants("grants resume").await?;
    pause.await;
    own.resume(leader)?;
    own.recover(format!("node {leader} has woken up")).await?;
    // Make the woken node lead again. The session deadlines that it remembers from before its pause
    // are long past.
    let led = transfer_to(run.client(), leader).await;
    run.log.expect(format!("node {leader} can lead again"), led)
}

pub(super) async fn follower_pause(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [_, follower, _] = own.roles(&mut run.random).await?;
    run.log.fault(format!("follower {follower} is paused"));
    own.pause(follower)?;
    sleep(TTL + TTL / 5).await;
    run.expect_grants("grants go on").await?;
    own.resume(follower)?;
    own.recover(format!("node {follower} has woken up")).await
}
