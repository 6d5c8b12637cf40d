//! This file tests that `member ok-to-stop` allows only the stops that grants survive.

use anyhow::Result;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run_epochctl;
use epoch_tests::grants::JsonGrant;

async fn ask_and_stop(mut cluster: Cluster) -> Result<()> {
    let endpoints = cluster.endpoints();
    let ask = async |node: &str, wait: &[&str]| {
        let line = [&["member", "ok-to-stop", node, "--deadline=2s"], wait].concat();
        run_epochctl(&endpoints, &line).await
    };
    let patiently = ["--wait", "50s"];
    let [leader, first, second] = cluster.roles().await?;
    let [address, ..] = cluster.addresses(first)?;
    ask(&address, &patiently).await?.exits(0, &[])?;
    cluster.kill(first)?;
    // The leader has not noticed the failure yet.
    for node in [second, leader] {
        let refused = ask(&node.to_string(), &[]).await?;
        refused.exits(6, &["must not stop now"])?;
    }
    ask(&address, &patiently).await?.exits(0, &[])?;
    ask("9", &[]).await?.exits(6, &["node 9 is no member"])?;

    cluster.start_node(first)?;
    ask(&leader.to_string(), &patiently).await?.exits(0, &[])?;
    cluster.kill(leader)?;
    JsonGrant::acquire(&cluster.leader_client().await?, "goes-on").await?;

    cluster.kill_all()?;
    ask(&second.to_string(), &[]).await?.exits(6, &[])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test system"]
async fn a_node_may_stop_only_while_grants_go_on_without_it() -> Result<()> {
    ask_and_stop(Cluster::start().await?).await
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test slow"]
    async fn nodes_of_the_release_are_judged_too() -> Result<()> {
        ask_and_stop(crate::health::of_the_release(3)?.started().await?).await
    }
}
