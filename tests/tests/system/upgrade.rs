//! Upgrades: a leader raises a low format by itself, an operator raises it further under load, and a
//! version that cannot read the new format stops and says so.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, LeaderChange, array, number};
use epoch_tests::grants::JsonGrant;
use epoch_tests::load::Load;
use epoch_tests::ports::Ports;
use epoch_tests::{eventually, procfs, wait};
use serde_json::json;

use crate::addresses::{move_nodes, place};

/// Makes a node act as a version that also reads format 7.
const NEXT_FORMAT: &str = "EPOCHD_NEXT_FORMAT";
const TOO_OLD: &str = "this cluster is at format 7, this version reads 1 to 6: use a newer one";

/// Raises a cluster from format 5 to the newest real format.
async fn raise_to_newest(cluster: &Cluster) -> Result<()> {
    let too_far = cluster.epochctl(&["version", "raise", "--to", "7"]).await?;
    ensure!(too_far.stderr.contains("reads 1 to 6"), "{too_far:?}");
    assert_eq!(cluster.leader_client().await?.cluster().await?["format"], 5);
    let raise = ["version", "raise", "--to", "6"];
    // Retry, because the leader refuses the raise until it has had a ping from every node.
    eventually!(cluster.epochctl_ok(&raise).await?.contains("format 6"));
    // Set-up scripts that raise a new cluster keep working.
    eventually!(
        cluster
            .epochctl_ok(&raise[..2])
            .await?
            .contains("6 already")
    );
    let (client, second) = (cluster.client(1)?, json!({"format": 2}));
    assert_eq!(
        client.post("/v1/format/raise", &second).await?.ok()?["raised"],
        false
    );
    Ok(())
}

/// Writes a command and a row that format 7 extends, and restarts the node as the newer version.
async fn set_limits_and_restart(cluster: &mut Cluster, id: u64, principal: &str) -> Result<()> {
    let limits = json!({"principal": format!("{principal}-{id}"), "limits": {"sessions": 7}});
    eventually!(
        cluster
            .client(id)?
            .post("/v1/limits", &limits)
            .await?
            .status
            == 200
    );
    cluster.terminate(id).await?;
    cluster.set_environment(id, NEXT_FORMAT, "true")?;
    cluster.start_all().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_leader_raises_a_closed_cluster_to_format_5_while_a_member_is_down() -> Result<()> {
    let (mut cluster, ports) = (Cluster::stored("format-3")?, Ports::claim()?);
    move_nodes(&mut cluster, &[1, 2, 3].map(|id| (id, place(&ports, id)))).await?;
    let token = fs::read_to_string(cluster.path().join("operator.token"))?;
    cluster.call_as(token.trim_end());
    cluster.start_node(1)?;
    cluster.start_node(2)?;
    cluster.all_ready().await?;
    assert_eq!(cluster.leader_client().await?.cluster().await?["format"], 5);
    let audit = cluster.client(1)?.get("/v1/audit", &[]).await?.ok()?;
    for target in ["format 4", "format 5"] {
        let records = array(&audit, "records")?.iter();
        let raises: Vec<_> = records.filter(|it| it["target"] == target).collect();
        ensure!(raises.len() == 1 && raises[0]["result"] == "ok", "{audit}");
    }

    cluster.start_all().await?;
    eventually!(cluster.client(3)?.cluster().await?["format"] == 5);
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_node_refuses_a_resume_until_format_6() -> Result<()> {
    let cluster = Cluster::init()?.seeded_at(5)?;
    let mut cluster = cluster.started().await?;
    let run = JsonGrant::acquire(cluster.client(1)?, "run").await?;
    let resume = json!({
        "scope": run.scope, "session_id": run.session, "epoch": run.epoch, "request_id": 1, "step": 1,
    });
    for node in cluster.clients() {
        let refused = node.post("/v1/resume", &resume).await?;
        ensure!(refused.text.contains("version raise --to 6"), "{refused:?}");
        assert_eq!(node.scope(&run.scope).await?["epoch"], run.epoch);
    }
    raise_to_newest(&cluster).await?;
    let resumed = cluster.client(1)?.post("/v1/resume", &resume).await?.ok()?;
    ensure!(number(&resumed["grant"], "epoch")? > run.epoch);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_format_is_raised_under_load_once_every_node_is_upgraded() -> Result<()> {
    let mut cluster = Cluster::init()?.seeded_at(5)?;
    cluster.arguments = ["--snapshot-log-bytes", "4096"].map(str::to_owned).into();
    cluster.start_all().await?;
    let mut load = Load::start(&cluster, 8, 200).await?;
    eventually!(
        cluster
            .epochctl(&["version"])
            .await?
            .stderr
            .contains("version raise")
    );
    raise_to_newest(&cluster).await?;
    for id in cluster.ids() {
        // The last old node must be a follower of an upgraded leader, to show that it can read that
        // leader's proposals.
        if id == 3 && cluster.leader().await? == id {
            cluster.change_leader(LeaderChange::Transfer).await?;
        }
        let raise = ["version", "raise", "--to", "7"];
        // Retry, because if the old node's last ping is late, the refusal calls it unreachable
        // instead of naming its formats.
        wait::until("the old node is named", async || {
            let refused = cluster.epochctl(&raise).await?.stderr;
            let is_named = refused.contains(&format!("node {id} reads 1 to 6"));
            ensure!(refused.contains("NOT_READY") && is_named, "{refused}");
            Ok(())
        })
        .await?;
        set_limits_and_restart(&mut cluster, id, "before").await?;
    }
    // The raise is refused until the leader has a ping from each restarted node.
    eventually!(
        cluster
            .epochctl_ok(&["version", "raise"])
            .await?
            .contains("format 7")
    );
    for client in cluster.clients() {
        eventually!(client.cluster().await?["format"] == 7);
    }
    set_limits_and_restart(&mut cluster, 1, "after").await?;
    ensure!(cluster.epochctl_ok(&["version"]).await?.contains("1 to 7"));
    let audit = cluster.client(1)?.get("/v1/audit", &[]).await?.ok()?;
    ensure!(
        array(&audit, "records")?
            .iter()
            .any(|it| it["action"] == "format-raise")
    );
    load.wait_for_grants(40).await?;
    crate::history::agrees(&cluster, &load.finish(&cluster).await?).await?;
    cluster.stop_and_compare().await?;

    // The old version refuses each folder, and leaves it intact for the newer one.
    for id in cluster.ids() {
        ensure!(!array(&cluster.inspect(id, &[])?, "snapshots")?.is_empty());
        cluster.set_environment(id, NEXT_FORMAT, "false")?;
        let refused = cluster.inspect(id, &[]).unwrap_err().to_string();
        ensure!(
            refused.contains(TOO_OLD) && !refused.contains("damage"),
            "{refused}"
        );
        ensure!(cluster.start_fails(id, 1).await?.contains(TOO_OLD));
        cluster.set_environment(id, NEXT_FORMAT, "true")?;
    }
    cluster.start_all().await?;
    cluster.stop_and_compare().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_that_is_too_old_for_a_log_entry_stops_and_says_so() -> Result<()> {
    let mut cluster = Cluster::init()?;
    for id in cluster.ids() {
        cluster.set_environment(id, NEXT_FORMAT, "true")?;
    }
    cluster.start_all().await?;
    cluster.agreed().await?;
    let [leader, behind, _] = cluster.roles().await?;
    // Pause a node right after its ping, so that the leader counts it as upgraded, but the node
    // misses the raise. Retry if the ping was too long ago.
    let raised = wait::until("the format is raised", async || {
        cluster.pause(behind)?;
        // Wait until the node has really stopped: its threads keep running until one of them has
        // taken the signal.
        eventually!(procfs::is_stopped(cluster.pid(behind)?)?);
        let raise = json!({"format": 7});
        let raised = cluster
            .client(leader)?
            .post("/v1/format/raise", &raise)
            .await?
            .ok();
        if raised.is_err() {
            cluster.resume(behind)?;
        }
        raised
    });
    assert_eq!(raised.await?["raised"], true);
    cluster.kill(behind)?;
    cluster.set_environment(behind, NEXT_FORMAT, "false")?;
    // The node stops first when it applies the entry (code 70), and then again at its next start
    // (code 1).
    for code in [70, 1] {
        assert_eq!(
            cluster
                .start_fails(behind, code)
                .await?
                .matches(TOO_OLD)
                .count(),
            1
        );
    }
    cluster.set_environment(behind, NEXT_FORMAT, "true")?;
    cluster.start_all().await?;
    eventually!(cluster.client(behind)?.cluster().await?["format"] == 7);
    cluster.unharmed()
}
