//! Members change their addresses: one at a time with `member update`, and all at once with `move`.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::binaries::{binary, last_release};
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::command_line::{ProcessOutput, epochd, run};
use epoch_tests::ports::Ports;
use epoch_tests::{eventually, grants, wait};
use epochctl_drill::launcher::LocalCluster;
use serde_json::{Value, json};

type Addresses = [String; 3];

/// The addresses of node `id` in a block of ports.
pub(crate) fn place(ports: &Ports, id: u64) -> Addresses {
    let firsts = [ports.client(), ports.peer(), ports.admin()];
    firsts.map(|first| format!("127.0.0.1:{}", u64::from(first) + id - 1))
}

async fn update(cluster: &Cluster, id: u64, to: &Addresses) -> Result<String> {
    cluster
        .epochctl_ok(&["member", "update", &id.to_string(), &to.join(",")])
        .await
}

/// Checks that an update is refused. It calls the API directly, to avoid the retries of `epochctl`.
async fn update_is_refused(cluster: &Cluster, id: u64, to: &Addresses, why: &str) -> Result<()> {
    let request = json!({"node": id, "client": to[0], "peer": to[1], "admin": to[2]});
    let answer = cluster
        .client(1)?
        .post("/v1/members/update", &request)
        .await?;
    ensure!(
        answer.status != 200 && answer.text.contains(why),
        answer.text
    );
    Ok(())
}

async fn run_move(cluster: &Cluster, on: u64, nodes: &[impl AsRef<str>]) -> Result<ProcessOutput> {
    let flags = nodes.iter().flat_map(|node| ["--node", node.as_ref()]);
    run(epochd(["move", "--data-dir"])?
        .arg(cluster.folder(on))
        .args(flags))
    .await
}

/// Runs the same `epochd move` on each of these stopped nodes.
pub(crate) async fn move_nodes(cluster: &mut Cluster, moves: &[(u64, Addresses)]) -> Result<()> {
    let nodes: Vec<_> = moves
        .iter()
        .map(|(id, to)| format!("{id}={}", to.join(",")))
        .collect();
    for (id, to) in moves {
        run_move(cluster, *id, &nodes).await?.exits(0, &[])?;
        cluster.expect_at(*id, to.clone())?;
    }
    Ok(())
}

/// Starts all nodes, and waits until each node reports all members as up, at the addresses that the
/// test expects.
async fn settle(cluster: &mut Cluster) -> Result<()> {
    cluster.start_all().await?;
    wait::until("all addresses are recorded and in use", async || {
        for client in cluster.clients() {
            let members = client.get("/v1/members", &[]).await?.ok()?;
            let status = client.cluster().await?;
            for nodes in [array(&members, "members")?, array(&status, "nodes")?] {
                for (node, id) in nodes.iter().zip(cluster.ids()) {
                    let found = json!([node["client"], node["peer"], node["admin"]]);
                    ensure!(found == json!(cluster.addresses(id)?), "{node}");
                    ensure!(
                        node["state"] == "up" && node["recorded_addresses"].is_null(),
                        "{node}"
                    );
                }
            }
        }
        Ok(())
    })
    .await
}

async fn status(cluster: &Cluster, id: u64) -> Result<String> {
    Ok(cluster.client(id)?.cluster().await?.to_string())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_typo_costs_no_quorum_and_is_undone_before_or_after_the_restart() -> Result<()> {
    let (mut cluster, ports) = (Cluster::start().await?, Ports::claim()?);
    let [leader, other, _] = cluster.roles().await?;
    let (old, typo, new) = (
        cluster.addresses(leader)?,
        place(&ports, 4),
        place(&ports, 5),
    );
    let _taken = std::net::TcpListener::bind(&typo[1])?;
    let leadership = cluster.leadership(other).await?;

    ensure!(
        update(&cluster, leader, &typo)
            .await?
            .contains("restart it")
    );
    let held = grants::take(cluster.client(other)?, "held/", 2).await?;
    eventually!(status(&cluster, other).await?.contains("node_moving"));
    update_is_refused(&cluster, other, &new, "has yet to restart").await?;
    update_is_refused(&cluster, other, &typo, "is an address of node").await?;
    update_is_refused(&cluster, 9, &new, "no member 9").await?;
    ensure!(update(&cluster, leader, &old).await?.contains("runs at"));
    settle(&mut cluster).await?;
    assert_eq!(cluster.leadership(other).await?, leadership);

    update(&cluster, leader, &typo).await?;
    cluster.terminate(leader).await?;
    ensure!(cluster.start_fails(leader, 1).await?.contains(&typo[1]));
    // The old leader is down, so it can learn its new address only from its peers.
    update(&cluster, leader, &new).await?;
    cluster.agreed().await?;
    cluster.expect_at(leader, new)?;
    settle(&mut cluster).await?;
    assert_eq!(grants::held(cluster.client(leader)?, "held/").await?, held);
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_stored_cluster_of_format_3_moves_as_a_whole_and_loses_nothing() -> Result<()> {
    let (mut cluster, ports) = (Cluster::stored("format-3")?, Ports::claim()?);
    let stored = cluster.inspect(1, &[])?;
    let list: Value = serde_json::from_slice(&fs::read(cluster.path().join("list.json"))?)?;
    let token = fs::read_to_string(cluster.path().join("operator.token"))?;
    for _repeat in 0..2 {
        move_nodes(&mut cluster, &[1, 2, 3].map(|id| (id, place(&ports, id)))).await?;
    }
    cluster.call_as(token.trim_end());
    settle(&mut cluster).await?;
    let client = cluster.client(2)?;
    let status = client.cluster().await?;
    assert_eq!(status["incarnation"], stored["incarnation"]);
    assert_eq!(status["format"], 5);
    let expected = crate::stored_formats::listed_today(&list)?;
    assert_eq!(Value::from(client.scopes("", 100).await?), expected);
    cluster.stop_and_compare().await
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn two_nodes_swap_addresses_and_a_backup_has_the_new_ones() -> Result<()> {
        let mut cluster = Cluster::start().await?;
        let swap = [(1, cluster.addresses(2)?), (2, cluster.addresses(1)?)];
        cluster.kill(1)?;
        cluster.kill(2)?;
        move_nodes(&mut cluster, &swap).await?;
        // Node 3 does not know about the move, and node 2 has not started yet.
        cluster.start_node(1)?;
        cluster.all_ready().await?;
        eventually!(status(&cluster, 3).await?.contains("node_moving"));
        settle(&mut cluster).await?;
        cluster.stop_and_compare().await?;

        for command in [
            "backup --data-dir node3 last.backup",
            "restore last.backup --root-key root-key.json --out restored --drop-tokens none",
        ] {
            run(epochd(command.split(' '))?.current_dir(cluster.path()))
                .await?
                .exits(0, &[])?;
        }
        let seed = fs::read(cluster.path().join("restored/node1/seed.json"))?;
        let seed: Value = serde_json::from_slice(&seed)?;
        assert_eq!(seed["nodes"]["1"]["peer"], cluster.addresses(1)?[1]);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn an_old_or_missing_file_moves_nothing_back() -> Result<()> {
        for count in [1, 3] {
            let mut cluster = Cluster::init_nodes(count, &[])?;
            let ports = Ports::claim()?;
            let file = cluster.folder(1).join("addresses.json");
            let mut files = Vec::new();
            for to in [1, 2, 3].map(|number| place(&ports, number)) {
                move_nodes(&mut cluster, &[(1, to)]).await?;
                files.push(fs::read(&file)?);
                settle(&mut cluster).await?;
                grants::take(cluster.client(1)?, &format!("{}/", files.len()), 1).await?;
                cluster.terminate(1).await?;
            }
            for old in files {
                fs::write(&file, old)?;
                settle(&mut cluster).await?;
                cluster.kill(1)?;
            }
            fs::write(&file, "{}")?;
            ensure!(cluster.start_fails(1, 1).await?.contains("or remove it"));
            fs::remove_file(&file)?;
            settle(&mut cluster).await?;
            cluster.stop_and_compare().await?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_that_was_down_finds_the_others_and_later_fetches_their_snapshot() -> Result<()>
    {
        let (mut cluster, ports) = (Cluster::start().await?, Ports::claim()?);
        cluster.agreed().await?;
        cluster.kill_all()?;
        move_nodes(&mut cluster, &[1, 2].map(|id| (id, place(&ports, id)))).await?;
        cluster.start_node(1)?;
        cluster.start_node(2)?;
        cluster.all_ready().await?;
        let held = grants::take(cluster.client(1)?, "held/", 2).await?;
        update_is_refused(&cluster, 2, &place(&ports, 4), "node 3 does not answer").await?;
        settle(&mut cluster).await?;

        for id in [3, 1] {
            cluster.purge_log(id).await?;
        }
        cluster.terminate(3).await?;
        for state in ["snapshots", "checkpoint"] {
            fs::remove_dir_all(cluster.folder(3).join(state))?;
        }
        settle(&mut cluster).await?;
        assert_eq!(cluster.log_count(3, "snapshot fetched")?, 1);
        assert_eq!(grants::held(cluster.client(3)?, "held/").await?, held);
        cluster.stop_and_compare().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn bad_input_is_refused_by_name_and_changes_nothing() -> Result<()> {
        let mut cluster = Cluster::init_nodes(2, &[])?.started().await?;
        update_is_refused(&cluster, 1, &cluster.free_addresses()?, "epochd move").await?;
        run_move(&cluster, 1, &["1=a"])
            .await?
            .exits(1, &["stop the node first"])?;
        cluster.terminate(1).await?;
        let taken = format!("1={}", cluster.addresses(2)?.join(","));
        for (nodes, code, why) in [
            ("a", 2, "ID=HOST"),
            ("1=a:1,a:2", 2, "ID=HOST"),
            ("1=https://a", 2, "without a scheme"),
            ("1=a:7600", 1, "the host alone"),
            ("1=a 7=b", 1, "no member 7, only 1, 2"),
            ("1=a 1=b", 1, "twice"),
            ("1=0.0.0.0 2=b", 1, "cannot dial"),
            (&taken, 1, "is an address of node 2"),
        ] {
            run_move(&cluster, 1, &nodes.split(' ').collect::<Vec<_>>())
                .await?
                .exits(code, &[why])?;
        }
        ensure!(!cluster.folder(1).join("addresses.json").exists());
        cluster.unharmed()
    }
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
    async fn a_member_moves_beside_nodes_of_the_last_release() -> Result<()> {
        let mut cluster = Cluster::of(LocalCluster::init(&last_release()?, 3, &[])?)?
            .started()
            .await?;
        let new = cluster.free_addresses()?;
        cluster.epochd = binary("epochd")?;
        update(&cluster, 3, &new).await?;
        cluster.agreed().await?;
        cluster.terminate(3).await?;
        cluster.expect_at(3, new)?;
        settle(&mut cluster).await?;

        cluster.kill_all()?;
        cluster.epochd = last_release()?;
        settle(&mut cluster).await?;
        cluster.stop_and_compare().await
    }
}
