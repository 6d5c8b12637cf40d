//! This file tests "Records fill up".

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::eventually;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use serde_json::{Value, json};

use super::{becomes_healthy, finding};

const HOUR_MS: i64 = 3_600_000;

async fn start() -> Result<Shell> {
    let mut cluster = Cluster::init_single_as(&[])?;
    cluster.make_bendable()?;
    Shell::start(cluster).await
}

/// Acquires a scope, and puts a record that counts about 1,000 bytes. Returns whether it was stored.
async fn put(client: &JsonClient, scope: &str) -> Result<bool> {
    let session = client.open("worker", "1m").await?;
    let epoch = number(&client.acquire(scope, &session, 1).await?.ok()?, "epoch")?;
    let value = "AAAA".repeat(311);
    let body = json!({"session_id": session, "epoch": epoch, "value": value});
    let request = client.request("PUT", &format!("/v1/record?scope={scope}"))?;
    let response = client.send(request.json(&body)).await?;
    client.release(scope, &session, epoch).await?.ok()?;
    if response.status != 200 {
        response.is_problem(429, "RECORD_LIMIT")?;
    }
    Ok(response.status == 200)
}

/// Runs a job that puts a record under an intent, and deletes the record. Returns whether the put
/// was a replay.
async fn job(client: &JsonClient, scope: &str, ttl: Option<&str>) -> Result<bool> {
    let session = client.open("worker", "1m").await?;
    let epoch = number(&client.acquire(scope, &session, 1).await?.ok()?, "epoch")?;
    let call = async |method: &str, mut body: Value| {
        (body["session_id"], body["epoch"]) = (json!(session), json!(epoch));
        let request = client.request(method, &format!("/v1/record?scope={scope}"))?;
        client.send(request.json(&body)).await?.ok()
    };
    let put = json!({"value": "AAAA", "intent_id": "send", "ttl": ttl});
    let is_replay = call("PUT", put).await?["replayed"] == true;
    call("DELETE", json!({})).await?;
    client.release(scope, &session, epoch).await?.ok()?;
    Ok(is_replay)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_ttl_keeps_old_intents_from_displacing_those_that_a_retry_needs() -> Result<()> {
        let mut shell = start().await?;
        let token = "permission token add worker --label only --out -";
        let token = shell.table(token).await?;
        let client = shell.http()?.with_token(Some(token.trim()));
        let limit = "permission limits worker --record-bytes 4KiB";
        shell.json(limit).await?;
        // The room holds the intents of about 35 jobs.
        let jobs = async |batch: i64, ttl| {
            let mut replays = 0;
            for number in 0..20 {
                replays += u32::from(job(&client, &format!("jobs/{batch}/{number}"), ttl).await?);
            }
            anyhow::Ok(replays)
        };
        for batch in 1..=3 {
            assert_eq!(jobs(batch, Some("30m")).await?, 0);
            assert_eq!(jobs(batch, Some("30m")).await?, 20);
            becomes_healthy(&shell).await?;
            shell.cluster.bend(1, batch * HOUR_MS)?;
            eventually!(!job(&client, &format!("jobs/{batch}/19"), Some("1s")).await?);
        }

        // This is the incident: without a lifetime, the intents fill the room, and some are lost.
        for batch in 4..=6 {
            assert_eq!(jobs(batch, None).await?, 0);
        }
        finding(&shell.cluster, 1, "record_intents_near_limit").await?;
        assert_eq!(jobs(4, None).await?, 0);
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn clearing_old_records_or_raising_the_limit_lets_writes_in_again() -> Result<()> {
        let mut shell = start().await?;
        let token = "permission token add worker --label only --out -";
        let token = shell.table(token).await?;
        let client = shell.http()?.with_token(Some(token.trim()));
        let limit = async |bytes: &str| {
            let line = format!("permission limits worker --record-bytes {bytes}");
            shell.json(line).await
        };
        limit("10KiB").await?;
        for number in 0..9 {
            ensure!(put(&client, &format!("jobs/{number}")).await?);
        }
        // `record clear` goes by this machine's clock, so the records from here on stay recent.
        shell.cluster.bend(1, HOUR_MS)?;
        let clock = async || anyhow::Ok(client.cluster().await?["clock"].take());
        eventually!(shell.cluster.log_count(1, "serving")? > 1 && clock().await?["guards"] == true);
        ensure!(put(&client, "jobs/recent").await? && !put(&client, "jobs/next").await?);
        finding(&shell.cluster, 1, "records_near_limit").await?;

        limit("20KiB").await?;
        ensure!(put(&client, "jobs/next").await?);
        becomes_healthy(&shell).await?;
        limit("10KiB").await?;
        ensure!(!put(&client, "jobs/last").await?);

        let clear = "record clear --prefix jobs/ --older-than 1ms --yes";
        assert_eq!(shell.table(clear).await?, "deleted 9 records\n");
        ensure!(put(&client, "jobs/last").await?);
        shell.json("record get jobs/recent").await?;
        becomes_healthy(&shell).await?;
        shell.cluster.unharmed()
    }
}
