//! This file tests the streams that notify an HTTP client of its losses, and the call that renews
//! many sessions at once.

use anyhow::{Context as _, Result};
use epoch_tests::cluster::Cluster;
use epoch_tests::json_client::JsonClient;
use epoch_tests::token_hash;
use serde_json::{Value, json};

struct Losses {
    response: reqwest::Response,
    unread: String,
}

impl Losses {
    async fn open(client: &JsonClient, session: &str) -> Result<Self> {
        let request = client.request("GET", &format!("/v1/sessions/{session}/losses"))?;
        Self::begin(request, session).await
    }

    async fn of_many(client: &JsonClient, sessions: &[&String]) -> Result<Self> {
        let body = json!({"session_ids": sessions}).to_string();
        Self::begin(client.request("POST", "/v1/losses")?.body(body), "").await
    }

    async fn begin(request: reqwest::RequestBuilder, session: &str) -> Result<Self> {
        let mut losses = Self {
            response: request.send().await?.error_for_status()?,
            unread: String::new(),
        };
        let heartbeat = json!({"session_id": session, "grants_differ": false});
        assert_eq!(losses.line().await?, Some(heartbeat));
        Ok(losses)
    }

    async fn line(&mut self) -> Result<Option<Value>> {
        loop {
            if let Some(end) = self.unread.find('\n') {
                let line: String = self.unread.drain(..=end).collect();
                return Ok(Some(serde_json::from_str(&line)?));
            }
            match self.response.chunk().await? {
                Some(chunk) => self.unread += str::from_utf8(&chunk)?,
                None => return Ok(None),
            }
        }
    }

    /// The next line that is not a heartbeat.
    async fn notice(&mut self) -> Result<Value> {
        loop {
            let line = self.line().await?.context("the stream has ended")?;
            if line.get("lost").or(line.get("reason")).is_some() {
                return Ok(line);
            }
        }
    }

    async fn ends_with(&mut self, reason: &str) -> Result<()> {
        assert_eq!(self.notice().await?["reason"], reason);
        assert_eq!(self.line().await?, None);
        Ok(())
    }
}

const TOKEN: Option<&str> = Some("secret");

fn workers_token() -> Value {
    json!({"principal": "w", "label": "t", "hash": token_hash("secret")})
}

/// Returns a cluster whose clients call as the operator. `TOKEN` belongs to the principal `w`,
/// which may only acquire.
async fn cluster_with_a_worker() -> Result<Cluster> {
    let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
    let first_token = std::fs::read_to_string(cluster.path().join("operator.token"))?;
    cluster.call_as(first_token.trim());
    cluster.start_all().await?;
    let [leader, ..] = cluster.roles().await?;
    let operator = cluster.client(leader)?.clone();
    for principal in ["w", "x"] {
        let permission = json!({"principal": principal, "prefix": "", "verbs": ["acquire"]});
        let granted = operator.post("/v1/permissions/grant", &permission).await?;
        granted.ok()?;
    }
    let strangers = json!({"principal": "x", "label": "t", "hash": token_hash("stranger")});
    for token in [workers_token(), strangers] {
        operator.post("/v1/tokens/add", &token).await?.ok()?;
    }
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn any_node_tells_a_session_of_its_own_losses_without_the_read_verb() -> Result<()> {
    let mut cluster = cluster_with_a_worker().await?;
    let [leader, follower, other] = cluster.roles().await?;
    let operator = cluster.client(leader)?.clone();
    let worker = cluster.client(follower)?.with_token(TOKEN);

    for node in [leader, follower] {
        let session = worker.open("w", "10m").await?;
        let mut losses = Losses::open(&cluster.client(node)?.with_token(TOKEN), &session).await?;
        let epoch = worker.acquire("s", &session, 1).await?.ok()?["epoch"].take();
        let revoked = operator.post("/v1/revoke", &json!({"scope": "s"})).await?;
        revoked.ok()?;
        let lost = json!([{"scope": "s", "epoch": epoch, "kind": "revoked"}]);
        assert_eq!(losses.notice().await?["lost"], lost);

        let path = format!("/v1/sessions/{session}");
        let again = async |client: &JsonClient| client.get(&format!("{path}/losses"), &[]).await;
        again(&operator).await?.is_problem(404, "SESSION_EXPIRED")?;
        let anonymous = again(&worker.with_token(None)).await?;
        anonymous.is_problem(401, "UNAUTHENTICATED")?;
        worker.raw("DELETE", &path, "").await?.ok()?;
        losses.ends_with("SESSION_EXPIRED").await?;
        again(&worker).await?.is_problem(404, "SESSION_EXPIRED")?;
    }

    // The stream renews nothing, and does not outlive its token.
    let mut expiring = Losses::open(&worker, &worker.open("w", "2s").await?).await?;
    let mut idle = Losses::open(&worker, &worker.open("w", "10m").await?).await?;
    expiring.ends_with("SESSION_EXPIRED").await?;
    let label = json!({"principal": "w", "label": "t"});
    operator.post("/v1/tokens/remove", &label).await?.ok()?;
    idle.ends_with("UNAUTHENTICATED").await?;

    // A node that is cut off would miss losses, so it must end its streams.
    operator
        .post("/v1/tokens/add", &workers_token())
        .await?
        .ok()?;
    // The follower checks the stream's token against its own state.
    cluster.agreed().await?;
    let mut cut_off = Losses::open(&worker, &worker.open("w", "10m").await?).await?;
    cluster.kill(other)?;
    cluster.kill(leader)?;
    cut_off.ends_with("NO_LEADER").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn one_stream_tells_of_many_sessions_and_outlives_all_but_the_last() -> Result<()> {
    let cluster = cluster_with_a_worker().await?;
    let [leader, follower, _] = cluster.roles().await?;
    let operator = cluster.client(leader)?.clone();
    let worker = cluster.client(follower)?.with_token(TOKEN);
    let stranger = worker.with_token(Some("stranger"));
    let close = async |client: &JsonClient, session: &str| {
        let path = format!("/v1/sessions/{session}");
        client.raw("DELETE", &path, "").await?.ok()
    };
    let first = worker.open("w", "10m").await?;
    let second = worker.open("w", "10m").await?;
    let foreign = stranger.open("x", "10m").await?;
    let mut losses = Losses::of_many(&worker, &[&first, &foreign, &second, &first]).await?;
    let mut expires = async |session: &String| {
        let line = losses.notice().await?;
        assert_eq!(line["session_id"], *session);
        assert_eq!(line["reason"], "SESSION_EXPIRED");
        anyhow::Ok(())
    };
    expires(&foreign).await?;
    close(&stranger, &foreign).await?;
    close(&worker, &first).await?;
    expires(&first).await?;
    worker.acquire("s", &second, 1).await?.ok()?;
    let revoked = operator.post("/v1/revoke", &json!({"scope": "s"})).await?;
    revoked.ok()?;
    let line = losses.notice().await?;
    assert_eq!(line["session_id"], second);
    assert_eq!(line["lost"][0]["kind"], "revoked");
    close(&worker, &second).await?;
    losses.ends_with("SESSION_EXPIRED").await?;

    let live = worker.open("w", "10m").await?;
    for ids in [vec![], vec!["malformed"], vec![live.as_str(); 401]] {
        let body = json!({"session_ids": ids});
        let refused = worker.post("/v1/losses", &body).await?;
        refused.is_problem(400, "INVALID_ARGUMENT")?;
    }
    let mut idle = Losses::of_many(&worker, &[&live]).await?;
    let label = json!({"principal": "w", "label": "t"});
    operator.post("/v1/tokens/remove", &label).await?.ok()?;
    cluster.agreed().await?;
    let body = json!({"session_ids": [live]});
    let refused = worker.post("/v1/losses", &body).await?;
    refused.is_problem(401, "UNAUTHENTICATED")?;
    idle.ends_with("UNAUTHENTICATED").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn one_request_renews_many_sessions_and_a_bad_one_harms_no_other() -> Result<()> {
    let mut cluster = cluster_with_a_worker().await?;
    let [leader, follower, other] = cluster.roles().await?;
    let worker = cluster.client(follower)?.with_token(TOKEN);
    let live = worker.open("w", "10m").await?;
    let stranger = worker.with_token(Some("stranger"));
    let foreign = json!({"session_id": stranger.open("x", "10m").await?});
    let longest = json!({"session_id": live, "grants": "f".repeat(16), "progress": u64::MAX});
    let renew = async |client: &JsonClient, keepalives: Vec<&Value>| {
        let body = json!({"keepalives": keepalives});
        client.post("/v1/keepalives", &body).await
    };
    let plain = json!({"session_id": live});
    let malformed = json!({"session_id": live, "grants": "no digest"});

    for node in [leader, follower] {
        let worker = cluster.client(node)?.with_token(TOKEN);
        let mixed = renew(&worker, vec![&malformed, &plain, &foreign, &longest]).await?;
        let replies = mixed.ok()?["keepalives"].take();
        let renewed = |differ| json!({"session_id": live, "ttl": "600s", "grants_differ": differ});
        assert_eq!(replies[0]["reason"], "INVALID_ARGUMENT");
        assert_eq!(replies[1], renewed(false));
        assert_eq!(replies[2]["reason"], "SESSION_EXPIRED");
        assert_eq!(replies[2]["session_id"], foreign["session_id"]);
        assert_eq!(replies[3], renewed(true));

        let most = renew(&worker, vec![&longest; 400]).await?.ok()?;
        assert_eq!(most["keepalives"], json!(vec![renewed(true); 400]));
        let expired = renew(&worker, vec![&foreign]).await?.ok()?;
        assert_eq!(expired["keepalives"][0]["reason"], "SESSION_EXPIRED");
        for invalid in [vec![], vec![&malformed], vec![&plain; 401]] {
            let refused = renew(&worker, invalid).await?;
            refused.is_problem(400, "INVALID_ARGUMENT")?;
        }
        let anonymous = renew(&worker.with_token(None), vec![&malformed, &plain]).await?;
        anonymous.is_problem(401, "UNAUTHENTICATED")?;
    }

    // Without a quorum the call itself fails, so that its client tries another node.
    cluster.kill(other)?;
    cluster.kill(leader)?;
    let refused = renew(&worker.without_retries(), vec![&plain, &foreign]).await?;
    assert_eq!(refused.status, 503);
    Ok(())
}
