//! This file tests a principal's limit on records, and who sees that it is reached.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{array, number};
use epoch_tests::command_line::run_epochctl;
use serde_json::json;

use super::{Tenants, token};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_tenant_is_reported_before_its_limit_stops_it_alone_and_can_clear_up() -> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    let operator = tenants.client(1, "ops")?;
    let limits = json!({"principal": "owner", "limits": {"record_bytes": 10_000}});
    operator.post("/v1/limits", &limits).await?.ok()?;
    // Each record counts as 1,000 bytes against the limit.
    let put = async |principal: &str, scope: &str| {
        let client = tenants.client(1, principal)?;
        let session = client.open(principal, "1h").await?;
        let epoch = number(&client.acquire(scope, &session, 1).await?.ok()?, "epoch")?;
        let body = json!({"session_id": session, "epoch": epoch, "value": "AAAA".repeat(311)});
        let request = client.request("PUT", &format!("/v1/record?scope={scope}"))?;
        let response = client.send(request.json(&body)).await?;
        client.release(scope, &session, epoch).await?.ok()?;
        anyhow::Ok(response)
    };
    let problem = async |principal: &str| {
        let status = tenants.client(1, principal)?.cluster().await?;
        let mut findings = array(&status["health"], "findings")?.iter();
        let found = findings.find(|finding| finding["kind"] == "records_near_limit");
        anyhow::Ok(found.map(|finding| finding["problem"].to_string()))
    };
    for written in 0..10 {
        assert_eq!(problem("ops").await?.is_some(), written >= 8, "{written}");
        put("owner", &format!("a/{written}")).await?.ok()?;
    }
    put("owner", "a/x").await?.is_problem(429, "RECORD_LIMIT")?;
    put("neighbour", "b/x").await?.ok()?;
    for (principal, sees_name) in [("ops", true), ("owner", true), ("neighbour", false)] {
        let has_name = problem(principal).await?.map(|text| text.contains("owner"));
        assert_eq!(has_name, Some(sees_name), "{principal}");
    }
    assert_eq!(
        tenants
            .cluster
            .metric(1, "epochd_records_full_ratio")
            .await?,
        1
    );

    let file = tenants.cluster.path().join("owner.token");
    std::fs::write(&file, token("owner"))?;
    let login = format!("--token-file={}", file.display());
    let clear = [&*login, "record", "clear", "--prefix=a/", "--yes"];
    let cleared = run_epochctl(&tenants.cluster.endpoints(), &clear).await?;
    ensure!(
        cleared.stdout == "deleted 10 records\n",
        "{}",
        cleared.stderr
    );
    assert_eq!(problem("ops").await?, None);
    put("owner", "a/x").await?.ok()?;
    tenants.cluster.unharmed()
}
