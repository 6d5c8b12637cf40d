//! This file tests task attempts over JSON. They need only the permission verb `acquire`, and
//! cannot affect another principal's task.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{number, text};
use serde_json::json;

use super::Tenants;
use crate::history::grants;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_retry_replaces_only_its_own_principals_attempt() -> Result<()> {
    let mut tenants = Tenants::start(3).await?;
    let [_, follower, _] = tenants.cluster.roles().await?;
    let owner = tenants.client(follower, "owner")?;
    let ops = tenants.client(follower, "ops")?;
    let open = async |who: &str, attempt: u64| {
        let open = json!({"holder": who, "ttl": "1h", "task": "<job>", "attempt": attempt});
        tenants
            .client(follower, who)?
            .post("/v1/sessions", &open)
            .await
    };
    let stuck = open("owner", 1).await?.ok()?;
    let stuck = text(&stuck, "session_id")?;
    // Acquire so many grants that ending them all takes more than one log entry.
    for batch in 0..20 {
        let scopes: Vec<_> = (0..64).map(|each| format!("a/{batch}/{each}")).collect();
        let many = json!({"scopes": scopes, "session_id": stuck, "request_id": 1 + batch * 64});
        owner.post("/v1/acquire-many", &many).await?.ok()?;
    }
    open("colleague", 9).await?.ok()?;
    let first = owner.acquire("a/job", stuck, 2_000).await?.ok()?;

    let retry = loop {
        match open("owner", 3).await? {
            freeing if freeing.text.contains("still being freed") => {}
            answer => break answer.ok()?,
        }
    };
    ensure!(retry["task"] == "<job>" && retry["attempt"] == 3, "{retry}");
    let second = owner
        .acquire("a/job", text(&retry, "session_id")?, 1)
        .await?
        .ok()?;
    ensure!(number(&second, "epoch")? > number(&first, "epoch")?);
    let late = open("owner", 2).await?;
    assert_eq!(
        (late.status, late.reason()),
        (412, Some("ATTEMPT_REPLACED"))
    );
    assert_eq!(late.body["attempt"], 3);

    let ended = &grants(&owner, &[("scope", "a/job")]).await?[1];
    let why = json!([ended["cause"], ended["replaced_by"], ended["revoked_by"]]);
    assert_eq!(why, json!(["replaced", 3, null]));

    let own = owner.get("/v1/task", &[("task", "<job>")]).await?.ok()?;
    assert_eq!(own["attempt"], 3);
    let other = [("task", "<job>"), ("principal", "colleague")];
    assert_eq!(owner.get("/v1/task", &other).await?.status, 403);
    assert_eq!(ops.get("/v1/task", &other).await?.ok()?["attempt"], 9);

    let admin = tenants
        .cluster
        .admin(follower)?
        .with_token(Some(&super::token("ops")));
    let page = admin.get("/ui", &[("scope", "a/job")]).await?.text;
    ensure!(
        page.contains("replaced by attempt 3") && !page.contains("<job>"),
        "{page}"
    );
    tenants.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_task_and_a_valid_attempt_come_together() -> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    for (task, attempt, field) in [
        (Some("job"), None, "attempt"),
        (Some("job"), Some(0), "attempt"),
        (Some("job"), Some(1_u64 << 53), "attempt"),
        (None, Some(1), "task"),
        (Some(""), Some(1), "task"),
    ] {
        let open = json!({"holder": "owner", "ttl": "1h", "task": task, "attempt": attempt});
        let refused = tenants
            .client(1, "owner")?
            .post("/v1/sessions", &open)
            .await?;
        assert_eq!(refused.body["field"], field, "{open}");
    }
    tenants.cluster.unharmed()
}
