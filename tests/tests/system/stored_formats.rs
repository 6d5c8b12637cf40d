//! Data that earlier versions stored still opens completely, and its leader raises it to format 5.
//!
//! `tests/samples/format-N.tar.gz` holds what the first release of format N wrote. It has the
//! folders of three nodes (snapshots, checkpoints and a log after them) that were stopped while a
//! session waited. It also has a backup, the root key, an operator's token, a guard's SQLite file,
//! and the cluster's answers at that time. The nodes have their own loopback addresses
//! (127.0.19.N). Each later sample is the previous sample's cluster, raised and written to. From
//! format 3 on, a sample has an identity rule with a JWT for it, and a history.
//!
//! `format-4.tar.gz` is a cluster of its own, from `epochctl cluster form`, with the answers to its
//! acquires. Its nodes have the default addresses, so the test moves them. Their certificates for the
//! client listeners are left out. `fifth.rs` opens `format-5.tar.gz`.

mod fifth;

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_core::Scope;
use epoch_guard::sqlite::SqliteGuard;
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::command_line::run_offline;
use epoch_tests::eventually;
use epoch_tests::json_client::JsonClient;
use epoch_tests::ports::Ports;
use epoch_tests::report::{Byline, Reports, pinned_guard};
use epochd_machine::{Format, Rule};
use serde_json::{Value, json};

use crate::addresses::{move_nodes, place};
use crate::history::grants;

const SCOPE: &str = "reports/note";

/// Returns the scopes of a sample's list as a node lists them today: with the time of each grant.
pub(crate) fn listed_today(list: &Value) -> Result<Value> {
    let mut scopes = array(list, "scopes")?.clone();
    for scope in &mut scopes {
        scope["granted_ms"] = epoch_core::epoch_time::ms_of(number(scope, "epoch")?).into();
    }
    Ok(scopes.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folders_the_backup_and_the_fences_of_formats_1_to_3_open_whole() -> Result<()> {
    // Open the samples one after another, because they have the same addresses.
    for format in 1..=Format::THIRD.0 {
        let opened = Box::pin(open_sample(format)).await;
        opened.with_context(|| format!("format {format}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_folders_and_the_backup_of_format_4_open_whole_and_are_raised() -> Result<()> {
    let (mut cluster, ports) = (Cluster::stored("format-4")?, Ports::claim()?);
    let folder = cluster.path().to_path_buf();
    let read = |file| fs::read_to_string(folder.join(file));
    let stored = stored_grants(&cluster)?;
    let (revoked, held) = stored.split_last().context("no grants")?;
    let mut restored = cluster.restored(&folder.join("last.backup"), 0)?;
    for id in cluster.ids() {
        cluster.inspect(id, &[])?;
    }
    move_nodes(&mut cluster, &[1, 2, 3].map(|id| (id, place(&ports, id)))).await?;
    cluster.call_as(read("operator.token")?.trim_end());
    restored.call_as(read("operator.token")?.trim_end());
    tokio::try_join!(cluster.start_all(), restored.start_all())?;

    for client in [cluster.client(2)?, restored.client(1)?] {
        eventually!(client.cluster().await?["format"] == Format::LOWEST_SERVED.0);
        let record = client
            .get("/v1/record", &[("scope", "jobs/1")])
            .await?
            .ok()?;
        // The value is "state" in base64.
        assert_eq!(
            [&record["value"], &record["epoch"]],
            [&json!("c3RhdGU"), &held[0]["epoch"]]
        );
        let rules = client.get("/v1/identity", &[]).await?.ok()?;
        assert_eq!(array(&rules, "rules")?[0]["name"], "workers");
    }
    let client = cluster.client(2)?;
    assert_eq!(client.scopes("", 100).await?.len(), held.len());
    for grant in held {
        let found = client.scope(text(grant, "scope")?).await?;
        for field in ["epoch", "holder", "position"] {
            assert_eq!(found[field], grant[field]);
        }
    }
    for client in cluster.clients() {
        let ended = grants(&client, &[("scope", text(revoked, "scope")?)]).await?;
        assert_eq!(ended[0]["cause"], "revoked");
    }

    // Even a grant from before the raise can use request ids to order its writes.
    let tenant = client.with_token(Some(read("team-a.token")?.trim_end()));
    let (session, epoch) = (&held[0]["session_id"], &held[0]["epoch"]);
    for (request_id, status) in [(2, 200), (1, 422)] {
        let put =
            json!({"session_id": session, "epoch": epoch, "value": "", "request_id": request_id});
        let answer = tenant
            .raw("PUT", "/v1/record?scope=jobs/1", put.to_string())
            .await?;
        ensure!(answer.status == status, "{answer:?}");
    }
    raise_to_newest(client).await?;
    restored.unharmed()?;
    cluster.stop_and_compare().await
}

/// Returns the answers to a sample's acquires. The last grant was revoked.
fn stored_grants(cluster: &Cluster) -> Result<Vec<Value>> {
    let lines = fs::read_to_string(cluster.path().join("grants.jsonl"))?;
    let grants = lines.lines().map(serde_json::from_str);
    Ok(grants.collect::<Result<_, _>>()?)
}

async fn open_sample(format: u8) -> Result<()> {
    let mut cluster = Cluster::stored(&format!("format-{format}"))?;
    let folder = cluster.path().to_path_buf();
    let read = |file| {
        anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(
            folder.join(file),
        )?)?)
    };
    let (grant, token) = (
        read("grant.json")?,
        fs::read_to_string(folder.join("operator.token"))?,
    );
    let mut restored = cluster.restored(&folder.join("last.backup"), 0)?;
    for id in cluster.ids() {
        cluster.inspect(id, &[])?;
    }
    cluster.call_as(token.trim_end());
    restored.call_as(token.trim_end());
    tokio::try_join!(cluster.start_all(), restored.start_all())?;

    for either in [&cluster, &restored] {
        for client in either.clients() {
            eventually!(client.cluster().await?["format"] == Format::LOWEST_SERVED.0);
        }
    }
    let client = cluster.client(2)?;
    assert_eq!(
        Value::from(client.scopes("", 100).await?),
        listed_today(&read("list.json")?)?
    );
    let record = client.get("/v1/record", &[("scope", SCOPE)]).await?.ok()?;
    // The value is "checkpoint 41" in base64.
    assert_eq!(record["value"], "Y2hlY2twb2ludCA0MQ");
    let (session, epoch) = (text(&grant, "session_id")?, number(&grant, "epoch")?);
    let same = json!({
        "scope": SCOPE, "session_id": session, "request_id": 1, "metadata": "build 7", "lock_delay": "5m"
    });
    assert_eq!(
        client.post("/v1/acquire", &same).await?.ok()?["epoch"],
        epoch
    );
    client.release(SCOPE, session, epoch).await?.ok()?;
    ensure!(number(&client.acquire(SCOPE, session, 100).await?.ok()?, "epoch")? > epoch);
    if Rule::IDENTITY_RULES.holds_at(Format(format)) {
        check_identity([&cluster, &restored]).await?;
    }
    if Rule::HISTORY.holds_at(Format(format)) {
        let query = [("scope", "past/job"), ("holder", "operator/past")];
        for client in cluster.clients() {
            let stored = grants(&client, &query).await?;
            assert_eq!(Value::from(stored), read("history.json")?["grants"]);
        }
    }
    raise_to_newest(client).await?;
    let close = format!("/v1/sessions/{session}");
    client.raw("DELETE", &close, "").await?.ok()?;
    assert_eq!(client.scope(SCOPE).await?["held"], false);
    if !Rule::HISTORY.holds_at(Format(format)) {
        // The history began at the raise. It has the stored grants that have ended since.
        let ended = grants(client, &[("scope", "jobs/10")]).await?;
        assert_eq!(ended[0]["cause"], "closed");
    }

    let (client, scope) = (restored.client(1)?, Scope::parse("reports/research-note")?);
    let session = client.open("operator/c", "10m").await?;
    let next = client.acquire(scope.as_str(), &session, 1).await?.ok()?;
    let byline = Byline("operator/c", number(&next, "epoch")?);
    ensure!(byline.1 > epoch);
    let (_trust, guard) = pinned_guard(restored.library_client()?, restored.pin()?).await?;
    let mut reports = Reports::open(&folder.join("reports.sqlite"))?;
    let fence = |of: &Reports| SqliteGuard::fence(&of.connection, &scope)?.context("no fence");
    let stored = fence(&reports)?;
    // The file's fences are of an earlier incarnation, so its owner must name the cluster.
    let certificate = text(&next, "certificate")?;
    let refused = reports.write(&guard, &scope, certificate, byline).err();
    ensure!(refused.is_some_and(|error| error.to_string().contains("WRONG_CLUSTER")));
    let (file, pin) = (folder.join("reports.sqlite"), restored.pin()?);
    let install = format!("guard install --database {} --pin {pin}", file.display());
    run_offline(install).await?.exits(0, &[])?;
    reports.write(&guard, &scope, certificate, byline)?;
    ensure!(fence(&reports)?.incarnation > stored.incarnation);
    restored.unharmed()?;
    cluster.unharmed()
}

/// The stored rule and key accept their token.
async fn check_identity(clusters: [&Cluster; 2]) -> Result<()> {
    let jwt = fs::read_to_string(clusters[0].path().join("workload.jwt"))?;
    for cluster in clusters {
        let workload = cluster.client(1)?.with_token(Some(&jwt));
        let caller = workload.get("/v1/whoami", &[]).await?;
        assert_eq!(caller.ok()?["principal"], "ci:acme/reports");
    }
    Ok(())
}

async fn raise_to_newest(client: &JsonClient) -> Result<()> {
    for format in Format::LOWEST_SERVED.0..=Format::NEWEST.0 {
        let raise = json!({"format": format});
        eventually!(client.post("/v1/format/raise", &raise).await?.status == 200);
    }
    Ok(())
}
