//! Adding and removing nodes under load.

use anyhow::{Result, ensure};
use epoch_proto::health::FLUSH_HANGS_MS;
use epoch_tests::cluster::{Cluster, array, number};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::eventually;
use epoch_tests::load::Load;
use epoch_tests::ports::Ports;
use serde_json::{Value, json};

/// The members, as the leader lists them.
async fn members(cluster: &Cluster) -> Result<Vec<Value>> {
    let listed = cluster
        .leader_client()
        .await?
        .get("/v1/members", &[])
        .await?;
    array(&listed.ok()?, "members").cloned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn three_nodes_become_five_and_three_again_under_load() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut load = Load::start(&cluster, 4, 100).await?;
    let [_, leaving @ ..] = cluster.roles().await?;
    for expected in [4, 5] {
        assert_eq!(cluster.join().await?, expected);
        cluster.start_node(expected)?;
    }
    for id in ["4", "5"] {
        // The promotion is refused until the node has caught up.
        eventually!(cluster.epochctl(&["member", "promote", id]).await?.code == Some(0));
        load.wait_for_grants(20).await?;
    }
    for id in leaving {
        cluster
            .epochctl_ok(&["member", "remove", &id.to_string()])
            .await?;
        load.wait_for_grants(20).await?;
    }
    load.finish(&cluster).await?;
    for id in leaving {
        cluster.forget(id).await?;
    }
    let members = members(&cluster).await?;
    let ids = members.iter().map(|member| number(member, "id"));
    assert_eq!(ids.collect::<Result<Vec<_>>>()?, cluster.ids());
    let status = cluster.leader_client().await?.cluster().await?;
    assert_eq!(status["half_removed"], json!([]));
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn no_change_counts_on_a_voter_whose_disk_hangs() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    let [leader, hung, well] = cluster.roles().await?;
    cluster.agreed().await?;
    cluster.slow_disk(hung, 3_600_000)?;
    eventually!(cluster.log_count(hung, "the flushes of this process are delayed")? > 0);
    let client = cluster.client(leader)?;
    let remove = async |node| {
        client
            .post("/v1/members/remove", &json!({"node": node}))
            .await
    };
    let refused = remove(well).await?;
    ensure!(
        refused.text.contains("would lose its quorum"),
        "{refused:?}"
    );
    assert_eq!(members(&cluster).await?.len(), 3);
    remove(hung).await?.ok()?;
    let session = client.open("worker", "1m").await?;
    client.acquire("scope", &session, 1).await?.ok()?;
    cluster.kill(hung)?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn beside_a_hung_disk_a_follower_misses_a_voter_that_died_with_a_whole_log() -> Result<()> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    let [leader, hung, dying] = cluster.roles().await?;
    cluster.agreed().await?;
    cluster.slow_disk(hung, 3_600_000)?;
    eventually!(cluster.log_count(hung, "the flushes of this process are delayed")? > 0);
    cluster.client(leader)?.open("worker", "1h").await?;
    cluster.kill(dying)?;
    let client = cluster.client(hung)?;
    eventually!(client.cluster().await?["health"]["verdict"] == "unavailable");
    cluster.kill(hung)?;
    cluster.unharmed()
}

/// Returns a cluster of three voters that must all sign the next bundle, because the removed node 4
/// still has a key.
async fn with_a_removed_signer() -> Result<Cluster> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    let id = cluster.join().await?;
    cluster.start_node(id)?;
    eventually!(cluster.epochctl(&["member", "promote", "4"]).await?.code == Some(0));
    eventually!(key_of(&cluster, id).await?["state"] == "aging");
    cluster.epochctl_ok(&["member", "remove", "4"]).await?;
    cluster.forget(id).await?;
    Ok(cluster)
}

async fn keys(cluster: &Cluster) -> Result<Vec<Value>> {
    let listed = cluster.epochctl(&["key", "list", "-o", "json"]).await?;
    array(&listed.json()?, "keys").cloned()
}

/// A node's key, or null if it has none.
async fn key_of(cluster: &Cluster, node: u64) -> Result<Value> {
    let mut keys = keys(cluster).await?.into_iter();
    Ok(keys.find(|key| key["node"] == node).unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leaving_node_first_signs_the_bundle_that_drops_a_retired_key() -> Result<()> {
    let mut cluster = with_a_removed_signer().await?;
    let [leader, leaving, _] = cluster.roles().await?;
    let client = cluster.client(leader)?;
    let retire = json!({"kid": key_of(&cluster, 4).await?["kid"]});
    // Slow down the leaving node's disk. That node can sign only after it has stored the
    // retirement, so a removal that did not wait for its signature would finish first.
    cluster.slow_disk(leaving, 1_000)?;
    eventually!(cluster.log_count(leaving, "the flushes of this process are delayed")? > 0);
    client.post("/v1/keys/retire", &retire).await?.ok()?;
    let remove = json!({"node": leaving});
    eventually!(client.post("/v1/members/remove", &remove).await?.status == 200);
    cluster.forget(leaving).await?;
    assert_eq!(key_of(&cluster, 4).await?, Value::Null);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_signer_whose_disk_hangs_fails_a_retirement_and_can_be_removed() -> Result<()> {
    let mut cluster = with_a_removed_signer().await?;
    let [leader, hung, _] = cluster.roles().await?;
    cluster.slow_disk(hung, 3_600_000)?;
    eventually!(cluster.log_count(hung, "the flushes of this process are delayed")? > 0);
    let [endpoint, ..] = cluster.addresses(leader)?;
    let retired = run_epochctl(&endpoint, &["key", "retire", "--node", "4"]).await?;
    retired.exits(6, &["resources still trust the retired key"])?;

    let client = cluster.client(leader)?;
    let remove = json!({"node": hung});
    eventually!(client.post("/v1/members/remove", &remove).await?.ok()?["needs_root"] == true);
    cluster.kill(hung)?;
    cluster.unharmed()
}

/// A cluster in which each entry stays uncommitted for half a second. Also returns its leader and
/// followers.
async fn with_slow_followers() -> Result<(Cluster, [u64; 3])> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.start_all().await?;
    let roles @ [_, followers @ ..] = cluster.roles().await?;
    for id in followers {
        cluster.slow_disk(id, 500)?;
        eventually!(cluster.log_count(id, "the flushes of this process are delayed")? > 0);
    }
    Ok((cluster, roles))
}

fn new_member(ports: &Ports) -> Value {
    let [client, peer, admin] =
        [ports.client(), ports.peer(), ports.admin()].map(|port| format!("127.0.0.1:{port}"));
    json!({"client": client, "peer": peer, "admin": admin})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_repeated_add_does_not_succeed_on_an_uncommitted_membership() -> Result<()> {
    let (mut cluster, [leader, followers @ ..]) = with_slow_followers().await?;
    let (client, ports) = (cluster.client(leader)?.clone(), Ports::claim()?);
    let new = new_member(&ports);
    let is_added = async || {
        let answer = client.post("/v1/members/add", &new).await;
        answer.is_ok_and(|it| it.status == 200)
    };
    let repeat = async {
        eventually!(array(&client.cluster().await?, "nodes")?.len() == 4);
        followers.into_iter().try_for_each(|id| cluster.kill(id))?;
        anyhow::Ok(is_added().await)
    };
    // The repeat may succeed only if the first call does. On a busy machine, the first call can
    // commit before the followers are killed.
    let (first, repeat) = tokio::join!(is_added(), repeat);
    ensure!(!repeat? || first, "only the repeat has succeeded");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_promotion_in_the_place_of_an_unknown_node_changes_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let new = cluster.join().await?;
    cluster.start_node(new)?;
    let request = json!({"node": new, "replaces": 99});
    let promote = async || {
        cluster
            .leader_client()
            .await?
            .post("/v1/members/promote", &request)
            .await
    };
    eventually!(promote().await?.text.contains("there is no member 99"));
    assert_eq!(members(&cluster).await?[3]["role"], "learner");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_member_is_listed_only_once_it_is_committed() -> Result<()> {
    let (mut cluster, [leader, ..]) = with_slow_followers().await?;
    let (client, ports) = (cluster.client(leader)?.clone(), Ports::claim()?);
    let new = new_member(&ports);
    let list = async {
        eventually!(array(&client.cluster().await?, "nodes")?.len() == 4);
        let listed = client.get("/v1/members", &[]).await?.ok()?;
        anyhow::Ok((listed, cluster.applied(leader).await?))
    };
    let before = cluster.applied(leader).await?;
    let (_, (listed, applied)) = tokio::try_join!(client.post("/v1/members/add", &new), list)?;
    // The member may be listed only after two entries: one assigns the id, and the second adds the
    // member. On a busy machine, both may be committed by now.
    let is_listed = array(&listed, "members")?.len() == 4;
    ensure!(
        !is_listed || applied >= before + 2,
        "at {applied}: {listed}"
    );
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leader_without_followers_does_not_say_that_it_leads_already() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, followers @ ..] = cluster.roles().await?;
    followers.into_iter().try_for_each(|id| cluster.kill(id))?;
    let request = json!({"node": leader});
    let answer = cluster
        .client(leader)?
        .post("/v1/leader/transfer", &request)
        .await?;
    ensure!(answer.status == 503, "{answer:?}");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_replacement_of_the_only_voter_is_refused_with_the_next_step() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let new = cluster.join().await?;
    cluster.start_node(new)?;
    let (client, request) = (cluster.client(1)?, json!({"node": new, "replaces": 1}));
    let promote = async || client.post("/v1/members/promote", &request).await;
    eventually!(promote().await?.text.contains("promote node 2 first"));
    cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn beside_a_hung_last_signer_nothing_is_claimed_granted_or_removed() -> Result<()> {
        let mut cluster = Cluster::init()?;
        cluster.make_bendable()?;
        cluster.start_all().await?;
        let [leader, hung, well] = cluster.roles().await?;
        let client = cluster.client(leader)?;
        for node in [leader, well] {
            let old = key_of(&cluster, node).await?["kid"].clone();
            let rotate = json!({"node": node});
            client.post("/v1/keys/rotate", &rotate).await?.ok()?;
            let is_next = |key: &Value| key["node"] == node && key["state"] == "aging";
            eventually!(keys(&cluster).await?.iter().any(is_next));
            let retire = json!({"kid": old});
            client.post("/v1/keys/retire", &retire).await?.ok()?;
            eventually!(key_of(&cluster, node).await?["state"] == "aging");
        }
        cluster.slow_disk(hung, 3_600_000)?;
        eventually!(cluster.log_count(hung, "the flushes of this process are delayed")? > 0);
        let session = client.open("worker", "1h").await?;
        for node in cluster.clients() {
            eventually!(node.cluster().await?["health"]["verdict"] == "unavailable");
        }

        // Wait until every node knows the follower's reported flush time. A new leader must rely on
        // that report, because it has not seen the follower stall yet.
        let hangs = |node: &Value| node["flush_us"].as_u64() >= Some(FLUSH_HANGS_MS * 1_000);
        for node in cluster.clients() {
            eventually!(array(&node.cluster().await?, "nodes")?.iter().any(hangs));
        }
        let transfer = json!({"node": well});
        client.transfer_leader(&transfer).await?;
        eventually!(cluster.metric(well, "epochd_is_leader").await? == 1);
        eventually!(cluster.metric(leader, "epochd_followers_stalled").await? == 0);
        for node in cluster.clients() {
            assert_eq!(node.cluster().await?["health"]["verdict"], "unavailable");
        }

        let refused = client.acquire("scope", &session, 1).await?;
        ensure!(refused.text.contains("is stalled"), "{refused:?}");
        assert_eq!(cluster.metric(leader, "epochd_grants_held").await?, 0);
        let remove = json!({"node": hung});
        let refused = client.post("/v1/members/remove", &remove).await?;
        ensure!(
            refused.text.contains("stop it and try again"),
            "{refused:?}"
        );
        cluster.kill(hung)?;
        let client = cluster.client(leader)?;
        eventually!(client.post("/v1/members/remove", &remove).await?.status == 200);
        assert_eq!(client.cluster().await?["health"]["verdict"], "unavailable");
        cluster.unharmed()
    }
}
