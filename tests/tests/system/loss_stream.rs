//! The stream that tells an HTTP client of its losses.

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

#[tokio::test(flavor = "multi_thread")]
async fn any_node_tells_a_session_of_its_own_losses_without_the_read_verb() -> Result<()> {
    let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
    let first_token = std::fs::read_to_string(cluster.path().join("operator.token"))?;
    cluster.call_as(first_token.trim());
    cluster.start_all().await?;
    let [leader, follower, other] = cluster.roles().await?;
    let operator = cluster.client(leader)?.clone();
    let permission = json!({"principal": "w", "prefix": "", "verbs": ["acquire"]});
    let granted = operator.post("/v1/permissions/grant", &permission).await?;
    granted.ok()?;
    let added = json!({"principal": "w", "label": "t", "hash": token_hash("secret")});
    operator.post("/v1/tokens/add", &added).await?.ok()?;
    let token = Some("secret");
    let worker = cluster.client(follower)?.with_token(token);

    for node in [leader, follower] {
        let session = worker.open("w", "10m").await?;
        let mut losses = Losses::open(&cluster.client(node)?.with_token(token), &session).await?;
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

    // A node that is cut off would miss losses.
    operator.post("/v1/tokens/add", &added).await?.ok()?;
    // The follower checks the stream's token against its own state.
    cluster.agreed().await?;
    let mut cut_off = Losses::open(&worker, &worker.open("w", "10m").await?).await?;
    cluster.kill(other)?;
    cluster.kill(leader)?;
    cut_off.ends_with("NO_LEADER").await
}
