//! Acquiring scopes over JSON, and listing the held ones.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::json;

use crate::json::{number, text};
use crate::json_client::JsonClient;

/// A grant that has a session to itself. The session's TTL is longer than the test.
#[derive(Debug, Clone)]
pub struct JsonGrant {
    /// The granted scope.
    pub scope: String,
    /// The session's id.
    pub session: String,
    /// The grant's epoch.
    pub epoch: u64,
    /// The grant's certificate.
    pub certificate: String,
}

impl JsonGrant {
    /// Opens a session of the holder `holder`, and acquires a free scope with request id 1.
    pub async fn acquire(client: &JsonClient, scope: &str) -> Result<Self> {
        let session = client.open("holder", "1h").await?;
        let grant = client.acquire(scope, &session, 1).await?.ok()?;
        Ok(Self {
            scope: scope.to_owned(),
            session,
            epoch: number(&grant, "epoch")?,
            certificate: text(&grant, "certificate")?.to_owned(),
        })
    }

    /// Releases the grant.
    pub async fn release(&self, client: &JsonClient) -> Result<()> {
        let released = client.release(&self.scope, &self.session, self.epoch);
        released.await?.ok().map(drop)
    }
}

/// Waits in a scope's queue, with request id 1. Returns the epoch.
pub async fn wait_for(client: JsonClient, scope: String, session: String) -> Result<u64> {
    let body = json!({ "scope": scope, "session_id": session, "request_id": 1, "wait": "1m" });
    number(&client.post("/v1/acquire", &body).await?.ok()?, "epoch")
}

/// Acquires `count` scopes in a session that outlives the test. Returns their epochs.
pub async fn take(client: &JsonClient, prefix: &str, count: u64) -> Result<BTreeMap<String, u64>> {
    let session = client.open("keeper", "1h").await?;
    let mut epochs = BTreeMap::new();
    for request_id in 1..=count {
        let scope = format!("{prefix}/{request_id}");
        let grant = client.acquire(&scope, &session, request_id).await?.ok()?;
        epochs.insert(scope, number(&grant, "epoch")?);
    }
    Ok(epochs)
}

/// Returns the epochs of the held scopes that begin with `prefix`.
pub async fn held(client: &JsonClient, prefix: &str) -> Result<BTreeMap<String, u64>> {
    let rows = client.scopes(prefix, 1_000).await?;
    rows.iter()
        .map(|row| Ok((text(row, "scope")?.to_owned(), number(row, "epoch")?)))
        .collect()
}
