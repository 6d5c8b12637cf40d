//! This file tests the causes that the history records for a grant's end: the causes that only the
//! leader knows, and the causes that result from a restore.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::eventually;
use serde_json::json;

use super::grants;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_dead_holder_a_stalled_one_and_one_in_a_backup_are_told_apart() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let client = cluster.client(1)?;
    let mut watch = client
        .request("GET", "/v1/watch?scope=stalled")?
        .send()
        .await?;
    let hold = async |name: &str, ttl: &str| {
        let open = json!({ "holder": name, "ttl": ttl, "stall_limit": "1s" });
        let session = text(
            &client.post("/v1/sessions", &open).await?.ok()?,
            "session_id",
        )?
        .to_owned();
        client.acquire(name, &session, 1).await?.ok()?;
        let (path, keepalive) = (
            format!("/v1/sessions/{session}"),
            format!("/v1/sessions/{session}/keepalive"),
        );
        if name != "dead" {
            eventually!(
                client.post(&keepalive, &json!({})).await?.reason() == Some("SESSION_STALLED")
            );
        }
        if name == "recovered" {
            client
                .post(&keepalive, &json!({ "progress": 1 }))
                .await?
                .ok()?;
        }
        if ["recovered", "stopped"].contains(&name) {
            client.raw("DELETE", &path, "").await?.ok()?;
        }
        eventually!(client.scope(name).await?["held"] == false);
        anyhow::Ok(grants(client, &[("scope", name)]).await?[0]["cause"].clone())
    };
    let causes = tokio::try_join!(
        hold("dead", "3s"),
        hold("stalled", "3s"),
        hold("stopped", "1h"),
        hold("recovered", "1h")
    )?;
    assert_eq!(
        json!(causes),
        json!(["ttl", "stall_limit", "stall_limit", "closed"])
    );
    let mut events = String::new();
    while !events.contains(r#""cause":"stall_limit""#) {
        events += str::from_utf8(&watch.chunk().await?.unwrap())?;
    }

    // At the instant of a handover, only the new grant counts.
    let session = client.open("next", "1h").await?;
    client.acquire("dead", &session, 1).await?.ok()?;
    let reissue =
        json!({ "scope": "dead", "session_id": session, "request_id": 2, "reissue": true });
    client.post("/v1/acquire", &reissue).await?.ok()?;
    let all = grants(client, &[("scope", "dead"), ("limit", "1")]).await?;
    ensure!(
        all.len() == 3 && all[1]["end_ms"] == all[0]["start_ms"],
        "{all:?}"
    );
    for grant in [&all[0], &all[2]] {
        let at = number(grant, "start_ms")?.to_string();
        assert_eq!(
            json!(grants(client, &[("scope", "dead"), ("at_ms", &at)]).await?),
            json!([grant])
        );
    }

    let backup = cluster.path().join("backup");
    cluster
        .epochctl_ok(&["backup", "save", backup.to_str().unwrap()])
        .await?;
    let mut restored = cluster.restored(&backup, 0)?.started().await?;
    let left = grants(restored.client(1)?, &[]).await?;
    ensure!(left.len() == 1 && left[0]["cause"] == "restore", "{left:?}");
    assert_eq!(left[0]["position"], all[0]["position"]);
    restored.unharmed()?;
    cluster.unharmed()
}
