//! Starting `waiter` processes, and reading a scope's queue.

use anyhow::{Context as _, Result};
use serde_json::Value;
use tokio::process::Command;

use crate::agent::Agent;
use crate::binaries::binary;
use crate::json::text;
use crate::json_client::JsonClient;

/// Starts a process that opens a session and waits for a scope.
pub async fn start(endpoints: &str, holder: &str, scope: &str, ttl_seconds: u64) -> Result<Agent> {
    let mut command = Command::new(binary("waiter")?);
    command.args([endpoints, holder, scope, &ttl_seconds.to_string()]);
    let mut waiter = Agent::run(holder, command)?;
    waiter.step("opened").await?;
    Ok(waiter)
}

/// Returns the holders that wait for a scope, in order.
pub async fn queue(client: &JsonClient, scope: &str) -> Result<Vec<String>> {
    let query = [("scope", scope), ("queue_limit", "100")];
    let state = client.get("/v1/scope", &query).await?.ok()?;
    let queue = state["queue"].as_array().context("no queue")?;
    let holder = |wait: &Value| Ok(text(wait, "holder")?.to_owned());
    queue.iter().map(holder).collect()
}
