//! Tests with wrong clocks: which node leads, which node issues epochs, and that no promise breaks.

use anyhow::{Result, ensure};
use epoch_tests::clock::unix_ms;
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::{eventually, wait};
use serde_json::{Value, json};

const HOUR_MS: i64 = 3_600_000;
const TEN_YEARS_MS: i64 = 10 * 365 * 24 * HOUR_MS;

async fn start() -> Result<Cluster> {
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    cluster.started().await
}

/// Restarts a node with its clock skewed.
fn restart(cluster: &mut Cluster, id: u64, skew_ms: i64) -> Result<()> {
    cluster.kill(id)?;
    cluster.bend(id, skew_ms)?;
    cluster.start_node(id)
}

/// Waits until a node reports the given `standing` for its clock. Returns the whole report.
async fn clock_is(cluster: &Cluster, id: u64, standing: &str, knows_time: bool) -> Result<Value> {
    wait::until(&format!("node {id}'s clock is {standing}"), async || {
        let clock = cluster.client(id)?.without_retries().cluster().await?["clock"].take();
        let matches = clock["standing"] == standing && clock["knows_time"] == knows_time;
        ensure!(matches, "{clock}");
        Ok(clock)
    })
    .await
}

/// Waits until a new scope is granted. Each try uses a new scope, because a try that a clock jump
/// cuts off may leave its scope held.
async fn new_grant(client: &JsonClient) -> Result<JsonGrant> {
    let attempt = async || JsonGrant::acquire(client, &uuid::Uuid::new_v4().to_string()).await;
    wait::until("an epoch is issued", attempt).await
}

/// Waits until a node refuses acquires and readiness checks for `reason`. `grant` must stay held.
async fn refuses(client: &JsonClient, grant: &JsonGrant, reason: &str) -> Result<()> {
    let mut request_id = 1;
    eventually!({
        request_id += 1;
        let scope = uuid::Uuid::new_v4().to_string();
        let acquire = client.acquire(&scope, &grant.session, request_id).await?;
        let ready = client.without_retries().get("/readyz", &[]).await?;
        [acquire, ready]
            .iter()
            .all(|it| it.status == 503 && it.reason() == Some(reason))
    });
    ensure!(client.scope(&grant.scope).await?["held"] == true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn of_two_nodes_whose_clocks_disagree_only_one_that_saw_agreement_grants() -> Result<()> {
    let mut cluster = start().await?;
    let [first, second, down] = cluster.roles().await?;
    cluster.kill(down)?;
    let client = cluster.client(second)?.clone();
    let grant = new_grant(&client).await?;

    // The leader restarts with a wrong clock. Only the other node has seen the clocks agree.
    restart(&mut cluster, first, -HOUR_MS)?;
    clock_is(&cluster, first, "disagrees", false).await?;
    clock_is(&cluster, second, "disagrees", true).await?;
    ensure!(cluster.leader().await? == second);
    let later = new_grant(cluster.client(first)?).await?;
    ensure!(later.epoch > grant.epoch);

    // After this restart, neither node has seen the clocks agree.
    restart(&mut cluster, second, 0)?;
    for id in [first, second] {
        refuses(cluster.client(id)?, &grant, "CLOCK_UNTRUSTED").await?;
    }
    // A certificate states its issue time, so a node that does not trust its clock signs none.
    let certify = json!({"scope": grant.scope, "session_id": grant.session, "epoch": grant.epoch});
    ensure!(client.post("/v1/certify", &certify).await?.reason() == Some("CLOCK_UNTRUSTED"));

    cluster.bend(first, 0)?;
    ensure!(new_grant(&client).await?.epoch > later.epoch);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn after_all_clocks_were_ten_years_ahead_grants_need_an_operators_statement() -> Result<()> {
    let mut cluster = start().await?;
    let client = cluster.leader_client().await?;
    let bend_all = |skew_ms| {
        cluster
            .ids()
            .iter()
            .try_for_each(|id| cluster.bend(*id, skew_ms))
    };
    let almost_ten_years_ms = (TEN_YEARS_MS - HOUR_MS).unsigned_abs();
    let before = new_grant(&client).await?;
    bend_all(TEN_YEARS_MS)?;
    let mut ahead = before.clone();
    eventually!({
        ahead = new_grant(&client).await?;
        ahead.epoch >> 10 > unix_ms() + almost_ten_years_ms
    });
    ahead.release(&client).await?;
    bend_all(0)?;
    refuses(&client, &before, "CLOCK_POISONED").await?;
    for id in cluster.ids() {
        let clock = clock_is(&cluster, id, "agrees", true).await?;
        ensure!(clock["poisoned"] == true && clock["guards"] == false);
        ensure!(number(&clock, "ahead_ms")? > almost_ten_years_ms);
    }
    let status = cluster.epochctl(&["status"]).await?;
    status.exits(6, &["is not ready", "NOT_READY"])?;

    let root = format!("--root={}/root-key.json", cluster.path().display());
    let make = ["statement", "make", "clock", "--for", "1h", &root];
    let statement = cluster.epochctl_ok(&make).await?;
    cluster
        .epochctl_ok(&["statement", "put", statement.trim()])
        .await?;
    new_grant(&client).await?;
    ensure!(JsonGrant::acquire(&client, &ahead.scope).await?.epoch > ahead.epoch);
    cluster.unharmed()
}
