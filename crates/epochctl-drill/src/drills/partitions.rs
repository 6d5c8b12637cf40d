//! The network between the nodes fails, or is slow. Clients still reach every node.

use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_lab::NodeState;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::{self, GetRequest};
use tokio::time::timeout;

use crate::launcher::proxy::Pass;
use crate::launcher::wait;
use crate::own::OwnCluster;
use crate::run::Run;

/// Sets which traffic the proxies let through between `node` and `peers`. `opened` applies to the
/// connections that `node` opens, and `accepted` to the connections that it accepts.
fn disturb(
    own: &OwnCluster,
    node: u64,
    peers: &[u64],
    [opened, accepted]: [Pass; 2],
) -> Result<()> {
    for &peer in peers {
        own.proxies.pass_between(own, node, peer, opened)?;
        own.proxies.pass_between(own, peer, node, accepted)?;
    }
    Ok(())
}

fn isolate(own: &OwnCluster, node: u64) -> Result<()> {
    disturb(own, node, &own.all_but(node), [Pass::Nothing; 2])
}

/// Heals the network. At random, either the connections break, or everything that was held back
/// arrives late.
fn reconnect(run: &mut Run, own: &OwnCluster) {
    if run.random.bool() {
        own.proxies.cut();
    }
    own.proxies.pass(Pass::All);
}

async fn hold_and_heal(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    run.sleep_ms(1_000..=2_000).await;
    run.expect_grants("the majority grants").await?;
    reconnect(run, own);
    own.recover("the network is whole").await
}

pub(super) async fn minority(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    for (role, name) in ["leader", "follower"].into_iter().enumerate() {
        let scope = run.new_scope("during")?;
        let session = run.caller.open(wait::BOUND).await?;
        let node = own.roles(&mut run.random).await?[role];
        run.log
            .fault(format!("{name} {node} is cut off from the other nodes"));
        isolate(own, node)?;
        // This acquire goes to the leader before the leader can know that it is cut off. Whichever
        // node answers, the grant must be in the log.
        session.acquire(&scope, 1, None).await?;
        session.close().await?;
        own.expect_leader_besides(node).await?;
        let refuses = async {
            let unready = async || {
                let state = own.state(node).await;
                ensure!(state == NodeState::Unready, "it {state}");
                Ok(())
            };
            wait::until("it is not ready", unready).await?;
            let request = GetRequest {
                scope: "drill/any".to_owned(),
                queue_limit: 0,
            };
            let mut client = EpochServiceClient::new(own.channel(node)?);
            let read = timeout(Duration::from_secs(1), client.get(request)).await;
            ensure!(!matches!(read, Ok(Ok(_))), "it answered a read");
            Ok(())
        };
        run.log.expect(
            format!("node {node} is not ready, and answers no read"),
            refuses.await,
        )?;
        hold_and_heal(run, own).await?;
    }
    Ok(())
}

pub(super) async fn one_way(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    for (passes, what) in [
        (
            [Pass::Requests, Pass::Responses],
            "can send, but receives nothing",
        ),
        (
            [Pass::Responses, Pass::Requests],
            "can receive, but nothing it sends arrives",
        ),
        ([Pass::Nothing, Pass::All], "can be called, but cannot call"),
    ] {
        let [leader, followers @ ..] = own.roles(&mut run.random).await?;
        run.log.fault(format!("leader {leader} {what}"));
        disturb(own, leader, &followers, passes)?;
        own.expect_leader_besides(leader).await?;
        hold_and_heal(run, own).await?;
    }
    let [leader, follower, _] = own.roles(&mut run.random).await?;
    run.log.fault(format!(
        "leader {leader} cannot call node {follower}; the third node reaches both"
    ));
    disturb(own, leader, &[follower], [Pass::Nothing, Pass::All])?;
    hold_and_heal(run, own).await
}

pub(super) async fn flapping(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    for flap in 0..10 {
        // Cut off the leader and a follower in turn. Some cuts are shorter than the leader's lease,
        // and some are longer.
        let node = own.roles(&mut run.random).await?[flap % 2];
        run.log.fault(format!("node {node} is cut off"));
        isolate(own, node)?;
        run.sleep_ms(200..=1_500).await;
        reconnect(run, own);
        run.log.healed(format!("node {node} is connected"));
        run.sleep_ms(100..=800).await;
    }
    let caught_up = own.caught_up().await;
    run.log
        .expect("all nodes are ready and have caught up", caught_up)
}

pub(super) async fn far_regions(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let leadership @ (_, leader) = own.leadership().await?;
    run.log.fault("a round trip between nodes takes 250 ms");
    own.proxies.pass(Pass::Far(Duration::from_millis(250)));
    run.expect_grants("grants go on").await?;
    let is_far = |node: &v1::Node| node.round_trip_us >= Some(250_000);
    own.expect_reported("the round trips", is_far).await?;
    own.expect_no_election(leadership).await?;
    run.log.fault(format!("leader {leader} is killed"));
    own.kill(leader)?;
    own.expect_leader_besides(leader).await?;
    run.expect_grants("grants resume").await?;
    own.recover(format!("node {leader} is back")).await?;
    own.proxies.pass(Pass::All);
    run.log.healed("the nodes are close again");
    Ok(())
}
