//! This file tests a principal's limit on retried tasks, and who sees that it is reached.

use anyhow::Result;
use epoch_tests::cluster::{array, text};
use serde_json::json;

use super::Tenants;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_tenant_is_reported_before_its_limit_stops_its_retries_alone_and_nothing_is_forgotten()
-> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    let operator = tenants.client(1, "ops")?;
    let limits = json!({"principal": "owner", "limits": {"tasks": 5}});
    assert_eq!(
        operator.post("/v1/limits", &limits).await?.ok()?["tasks"],
        5
    );
    let open = async |who: &str, task: u32, attempt: u64| {
        let task = format!("job-{task}");
        let open = json!({"holder": who, "ttl": "1h", "task": task, "attempt": attempt});
        tenants.client(1, who)?.post("/v1/sessions", &open).await
    };
    let problem = async |principal: &str| {
        let status = tenants.client(1, principal)?.cluster().await?;
        let mut findings = array(&status["health"], "findings")?.iter();
        let found = findings.find(|finding| finding["kind"] == "tasks_near_limit");
        anyhow::Ok(found.map(|finding| finding["problem"].to_string()))
    };
    for task in 0..5 {
        assert_eq!(problem("ops").await?.is_some(), task >= 4, "{task}");
        let session = open("owner", task, 2).await?.ok()?;
        let owner = tenants.client(1, "owner")?;
        let path = format!("/v1/sessions/{}", text(&session, "session_id")?);
        owner.raw("DELETE", &path, "").await?.ok()?;
    }
    open("owner", 5, 2)
        .await?
        .is_problem(429, "SESSION_LIMIT")?;
    open("owner", 5, 1).await?.ok()?;
    open("owner", 0, 1)
        .await?
        .is_problem(412, "ATTEMPT_REPLACED")?;
    open("neighbour", 5, 2).await?.ok()?;
    for (principal, sees_name) in [("ops", true), ("owner", true), ("neighbour", false)] {
        let has_name = problem(principal).await?.map(|text| text.contains("owner"));
        assert_eq!(has_name, Some(sees_name), "{principal}");
    }

    let limits = json!({"principal": "owner", "limits": {"tasks": 100}});
    operator.post("/v1/limits", &limits).await?.ok()?;
    open("owner", 5, 2).await?.ok()?;
    assert_eq!(problem("ops").await?, None);
    tenants.cluster.unharmed()
}
