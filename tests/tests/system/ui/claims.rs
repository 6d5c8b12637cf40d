//! The page claims no more than its node has looked at.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use serde_json::json;

use super::permissions::{signed_in, tenants};
use super::viewer::{Viewer, section};
use super::{acquire_many, paged_scopes};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_revoke_keeps_its_age_and_only_a_known_scope_is_called_free() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let (client, viewer) = (cluster.client(1)?, Viewer::new(&cluster, 1)?);
    let session = client.open("worker", "1h").await?;
    client.acquire("jobs/a", &session, 1).await?.ok()?;
    let revoke = json!({"scope": "jobs/a"});
    client.post("/v1/revoke", &revoke).await?.ok()?;
    for (name, verdict) in [
        ("jobs/a", "free jobs/a"),
        ("jobs/", "not held jobs/ Nobody holds a scope of exactly"),
        ("jobz/a", "not held jobz/a Nobody holds a scope of exactly"),
    ] {
        let shown = section(&viewer.page(&format!("?scope={name}")).await?, "verdict")?;
        ensure!(shown.starts_with(verdict), "{shown}");
    }

    let mut events = viewer.events("").await?;
    while section(&events.until("verdict", "").await?, "handovers")?.contains(" 0s ago") {}
    client.acquire("jobs/a", &session, 2).await?.ok()?;
    let shown = section(&viewer.page("").await?, "handovers")?;
    let (newer, _) = shown
        .split_once(" ago revoked worker → no holder")
        .context(shown.clone())?;
    ensure!(newer.contains("granted → worker"), "{shown}");
    ensure!(!newer.ends_with(" 0s"), "{shown}");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn scopes_in_their_lock_delay_are_not_free_and_do_not_end_the_list() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let (client, viewer) = (cluster.client(1)?, Viewer::new(&cluster, 1)?);
    let attempt = async |number: u64| {
        let open = json!({"holder": "worker", "ttl": "1h", "task": "job", "attempt": number});
        let session = client.post("/v1/sessions", &open).await?.ok()?;
        anyhow::Ok(text(&session, "session_id")?.to_owned())
    };
    let first = attempt(1).await?;
    for from in (1..=10_048).step_by(64) {
        let scopes: Vec<_> = (from..from + 64).map(|n| format!("a/{n:05}")).collect();
        let mut many = acquire_many(&first, from, &scopes);
        many["lock_delay"] = "1m".into();
        client.post("/v1/acquire-many", &many).await?.ok()?;
    }
    // The second attempt ends the first one's grants, as an expiry would.
    client.acquire("z", &attempt(2).await?, 1).await?.ok()?;
    let mut events = viewer.events("").await?;
    events.until("nodes", "Held scopes 1 ").await?;

    let page = events.until("handovers", "worker → in its lock").await?;
    let handovers = section(&page, "handovers")?;
    ensure!(!handovers.contains("free") && !handovers.contains("no holder"));
    let scopes = section(&page, "scopes")?;
    ensure!(scopes.contains("goes on with the next page"), "{scopes}");
    assert_eq!(paged_scopes(&viewer, "").await?, ["z"]);
    let verdict = section(&viewer.page("?scope=a/00001").await?, "verdict")?;
    ensure!(verdict.starts_with("delayed"), "{verdict}");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_empty_list_says_which_scopes_it_covers() -> Result<()> {
    let mut cluster = tenants().await?;
    let client = cluster.client(1)?;
    let (ops, team) = (signed_in(&cluster, "ops"), signed_in(&cluster, "team"));
    let (ops, team) = (ops.await?, team.await?);
    let queues = section(&ops.page("").await?, "queues")?;
    assert_eq!(queues, "Longest queues Nobody waits.");
    let holder = client.open("ops/1", "1h").await?;
    let waiter = client.open("ops/2", "1h").await?;
    for number in 1..=9 {
        let scope = format!("b/{number}");
        client.acquire(&scope, &holder, number).await?.ok()?;
        let wait =
            json!({"scope": scope, "session_id": waiter, "request_id": number, "wait": "1m"});
        let client = client.clone();
        tokio::spawn(async move { client.post("/v1/acquire", &wait).await });
    }
    let mut events = ops.events("").await?;
    events.until("queues", "the longest of 9 queues.").await?;

    for (viewer, query, which) in [
        (&ops, "?prefix=a", "scope with this prefix"),
        (&team, "", "scope that you may read"),
        (&team, "?prefix=a", "with this prefix that you may read"),
        (&team, "?prefix=b", "You may not read scopes with this"),
    ] {
        let page = viewer.page(query).await?;
        for id in ["scopes", "queues", "handovers"] {
            let shown = section(&page, id)?;
            ensure!(shown.contains(which), "{query}: {shown}");
        }
    }
    cluster.unharmed()
}
