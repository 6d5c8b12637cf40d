//! Tests of permissions. A denial looks the same whether or not the thing that the call names
//! exists.

mod batched;
mod every_call;
mod record_limits;
mod removed_token;
mod streams;
mod task_limits;
mod tasks;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::json_client::JsonClient;
use epoch_tests::{eventually, token_hash, wait};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

fn token(principal: &str) -> String {
    format!("epochd_{principal}_secret")
}

/// A cluster with permissions, in which `owner` holds the scope `a/held`.
struct Tenants {
    cluster: Cluster,
    /// The owner's session.
    session: Value,
    epoch: u64,
}

impl Tenants {
    async fn start(nodes: u16) -> Result<Self> {
        let cluster = Cluster::init_nodes(nodes, &[])?.started().await?;
        let mut client = cluster.client(1)?.clone();
        for (principal, prefix, verbs) in [
            ("ops", "", &["operate", "read", "revoke"][..]),
            ("owner", "a/", &["acquire", "read"]),
            ("colleague", "a/", &["acquire", "read"]),
            ("reader", "a/", &["read"]),
            ("neighbour", "b/", &["acquire", "read"]),
            ("scraper", "", &["metrics"]),
        ] {
            let hash = token_hash(&token(principal));
            let add = json!({"principal": principal, "label": "test", "hash": hash});
            client.post("/v1/tokens/add", &add).await?.ok()?;
            let grant = json!({"principal": principal, "prefix": prefix, "verbs": verbs});
            client.post("/v1/permissions/grant", &grant).await?.ok()?;
            client = client.with_token(Some(&token("ops")));
        }
        let owner = client.with_token(Some(&token("owner")));
        let open = json!({"holder": "owner/1", "ttl": "1h"});
        let session = owner.post("/v1/sessions", &open).await?.ok()?;
        let grant = owner.acquire("a/held", text(&session, "session_id")?, 1);
        let epoch = number(&grant.await?.ok()?, "epoch")?;
        let mut tenants = Self {
            cluster,
            session,
            epoch,
        };
        tenants.cluster.call_as(&token("ops"));
        // Wait until every node has the permissions, because some calls are checked by the node
        // that receives them.
        tenants.cluster.agreed().await?;
        Ok(tenants)
    }

    fn client(&self, node: u64, principal: &str) -> Result<JsonClient> {
        Ok(self
            .cluster
            .client(node)?
            .with_token(Some(&token(principal))))
    }

    /// Gives a principal a second token, and waits until every node has it.
    async fn add_spare_token(&self, principal: &str) -> Result<String> {
        let spare = token(&format!("{principal}_spare"));
        let add = json!({"principal": principal, "label": "spare", "hash": token_hash(&spare)});
        self.client(1, "ops")?
            .post("/v1/tokens/add", &add)
            .await?
            .ok()?;
        self.cluster.agreed().await?;
        Ok(spare)
    }

    async fn remove_spare_token(&self, principal: &str) -> Result<()> {
        let remove = json!({"principal": principal, "label": "spare"});
        self.client(1, "ops")?
            .post("/v1/tokens/remove", &remove)
            .await?
            .ok()
            .map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_session_learns_nothing_about_another_tenants_scopes() -> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    let neighbour = tenants.client(1, "neighbour")?;
    let session = neighbour.open("neighbour/1", "1h").await?;
    for path in ["/v1/release", "/v1/transfer", "/v1/certify"] {
        // The first three epochs may have been granted. The last epoch is too high to have been
        // granted yet.
        for epoch in (tenants.epoch - 1..=tenants.epoch + 1).chain([(1 << 53) - 1]) {
            let call = async |scope: &str| {
                let mut request = json!({"scope": scope, "session_id": session, "epoch": epoch});
                if path == "/v1/transfer" {
                    request["to"] = tenants.session["session"].clone();
                }
                let response = neighbour.post(path, &request).await?;
                anyhow::Ok((response.status, response.text.replace(scope, "SCOPE")))
            };
            assert_eq!(
                call("a/held").await?,
                call("a/free").await?,
                "{path} at {epoch}"
            );
        }
    }
    tenants.cluster.unharmed()
}

async fn acquire_until_denied(client: JsonClient, session: String, worker: u64) -> Result<()> {
    for id in worker * 1_000_000.. {
        let response = client.acquire(&format!("a/{id}"), &session, id).await?;
        if response.status != 200 {
            return response.is_problem(403, "PERMISSION_DENIED");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_permission_revoked_under_load_ends_at_the_same_entry_on_every_node() -> Result<()> {
    let mut tenants = Tenants::start(3).await?;
    let (operator, owner) = (tenants.client(1, "ops")?, tenants.client(1, "owner")?);
    let session = owner.open("owner/2", "1h").await?;
    let mut workers = JoinSet::new();
    for worker in 1..=9 {
        let client = tenants.client(worker % 3 + 1, "owner")?;
        workers.spawn(acquire_until_denied(client, session.clone(), worker));
    }
    wait::until("the workers hold 50 scopes", async || {
        let held = owner.scopes("a/", 1_000).await?;
        held.get(50).map(drop).context("they hold fewer")
    })
    .await?;
    let revoke = json!({"principal": "owner", "prefix": "a/"});
    let revoked = operator.post("/v1/permissions/revoke", &revoke).await?;
    ensure!(revoked.body["revoked"] == true, "{revoked:?}");
    let late = owner.acquire("a/late", &session, 1).await?;
    late.is_problem(403, "PERMISSION_DENIED")?;
    while let Some(worker) = workers.join_next().await {
        worker??;
    }
    // Some acquires were proposed before the revoke but applied after it. Check that all nodes
    // decided them alike.
    tenants.cluster.stop_and_compare().await?;
    tenants.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_tenants_revokes_push_no_operators_action_out_of_the_audit_log() -> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    let (operator, tenant) = (tenants.client(1, "ops")?, &tenants.client(1, "neighbour")?);
    let grant = json!({"principal": "neighbour", "prefix": "b/", "verbs": ["revoke"]});
    operator.post("/v1/permissions/grant", &grant).await?.ok()?;
    let of_operators = async || {
        let (mut all, mut page) = (Vec::new(), None::<String>);
        loop {
            let query: Vec<_> = page
                .as_deref()
                .map(|page| ("page", page))
                .into_iter()
                .collect();
            let listed = operator.get("/v1/audit", &query).await?.ok()?;
            let records = array(&listed, "records")?.iter();
            all.extend(records.filter(|it| it["action"] != "revoke").cloned());
            page = listed["next_page"].as_str().map(str::to_owned);
            if page.is_none() {
                return anyhow::Ok(all);
            }
        }
    };
    let before = of_operators().await?;
    ensure!(before.len() > 10, "{before:?}");
    let revoke = async |number| {
        let revoke = json!({"scope": format!("b/{number}")});
        tenant.post("/v1/revoke", &revoke).await?.ok().map(drop)
    };
    stream::iter(0..1_030)
        .map(Ok)
        .try_for_each_concurrent(32, revoke)
        .await?;
    assert_eq!(of_operators().await?, before);
    tenants.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_removal_whose_operator_hangs_up_still_ends_the_tokens_calls() -> Result<()> {
    let mut tenants = Tenants::start(1).await?;
    let spare = tenants.add_spare_token("owner").await?;
    tenants.cluster.kill(1)?;
    tenants.cluster.make_bendable()?;
    tenants.cluster.start_all().await?;
    let (cluster, owner) = (&tenants.cluster, tenants.client(1, "owner")?);
    let session = owner.open("owner/2", "1h").await?;
    let acquire = json!({"scope": "a/held", "session_id": session, "request_id": 1, "wait": "1h"});
    let waiter = owner.with_token(Some(&spare));
    let remove = async {
        eventually!(owner.scope("a/held").await?["waiting"] == 1);
        cluster.slow_disk(1, 1_000)?;
        let is_removed = async || {
            let _hung_up = timeout(
                Duration::from_millis(200),
                tenants.remove_spare_token("owner"),
            )
            .await;
            waiter
                .get("/v1/whoami", &[])
                .await?
                .is_problem(401, "UNAUTHENTICATED")
        };
        eventually!(cluster.log_count(1, "the flushes of this process are delayed")? > 0);
        wait::until("the token is removed", is_removed).await
    };
    let (waited, ()) = tokio::try_join!(waiter.post("/v1/acquire", &acquire), remove)?;
    waited.is_problem(401, "UNAUTHENTICATED")?;
    tenants.cluster.unharmed()
}
