//! This file tests "A token expires" and "Records fill up".

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::eventually;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;

use super::{becomes_healthy, finding};

const HOUR_MS: i64 = 3_600_000;

async fn start(init: &[&str]) -> Result<Shell> {
    let mut cluster = Cluster::init_single_as(init)?;
    cluster.make_bendable()?;
    Shell::start(cluster).await
}

/// Acquires a scope, and puts a record that counts about 1,000 bytes. Returns whether it was stored.
async fn put(client: &JsonClient, scope: &str) -> Result<bool> {
    let session = client.open("worker", "1m").await?;
    let epoch = number(&client.acquire(scope, &session, 1).await?.ok()?, "epoch")?;
    let value = "AAAA".repeat(311);
    let body = serde_json::json!({"session_id": session, "epoch": epoch, "value": value});
    let request = client.request("PUT", &format!("/v1/record?scope={scope}"))?;
    let response = client.send(request.json(&body)).await?;
    client.release(scope, &session, epoch).await?.ok()?;
    if response.status != 200 {
        response.is_problem(429, "RECORD_LIMIT")?;
    }
    Ok(response.status == 200)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test slow"]
    async fn a_worker_outlives_its_token_with_a_successor_and_the_old_one_is_refused() -> Result<()>
    {
        let mut shell = start(&["--operator=ops"]).await?;
        let operate = async |line: &str| {
            let line = format!("permission {line} --token-file operator.token");
            shell.json(line).await
        };
        let works_with = async |token: &str| {
            let job = format!("run jobs/1 --holder worker --ttl 1m --token-file {token} -- true");
            anyhow::Ok(shell.run(job).await?.code == Some(0))
        };
        operate("grant worker --prefix jobs/ --verbs acquire").await?;
        operate("token add worker --label old --ttl 10h --out old.token").await?;
        shell.cluster.bend(1, 9 * HOUR_MS)?;
        let status = async || shell.json("status --token-file operator.token").await;
        eventually!(status().await?["health"]["findings"][0]["kind"] == "token_expiring");

        operate("token add worker --label new --ttl 10h --out new.token").await?;
        ensure!(works_with("old.token").await? && works_with("new.token").await?);
        operate("token remove worker old").await?;
        ensure!(!works_with("old.token").await?);
        eventually!(status().await?["health"]["verdict"] == "healthy");
        shell.cluster.bend(1, 11 * HOUR_MS)?;
        eventually!(works_with("new.token").await?);
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test slow"]
    async fn clearing_old_records_or_raising_the_limit_lets_writes_in_again() -> Result<()> {
        let mut shell = start(&[]).await?;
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
