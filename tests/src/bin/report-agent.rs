//! The demo's agent: it acquires one scope and writes or mails one report.
//!
//! The agent reports each step as a line of JSON. Before the write it waits for a line on stdin,
//! where a real agent would hang in a long call. It deliberately does not check its session again,
//! because the resource must stop a late write whatever the writer does.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use epoch_client::{Client, Endpoint, Grant, Options};
use epoch_core::{Holder, Pin, Reason, Scope};
use epoch_guard::sqlite::{SqliteGuard, WriteError};
use epoch_tests::agent::{EXIT_SUPERSEDED, report_step};
use epoch_tests::demo::mail_tool;
use epoch_tests::report::{Byline, Reports, pinned_guard};
use epoch_tests::wait;
use serde_json::{Value, json};

/// Writes one report as the holder of one scope.
#[derive(Debug, Parser)]
struct AgentArguments {
    /// The session's holder.
    #[arg(long)]
    holder: Holder,
    /// The scope to acquire.
    #[arg(long)]
    scope: Scope,
    /// Client listeners, separated by commas.
    #[arg(long, value_delimiter = ',')]
    endpoints: Vec<Endpoint>,
    /// The pin of the cluster's root key.
    #[arg(long)]
    pin: Pin,
    /// The SQLite file to write to.
    #[arg(long)]
    database: Option<PathBuf>,
    /// The URL of an MCP server that mails the report, instead of a database.
    #[arg(long, conflicts_with = "barrier")]
    mcp: Option<String>,
    /// The session's TTL in whole seconds, such as 2s.
    #[arg(long, value_parser = |text: &str| text.trim_end_matches('s').parse().map(Duration::from_secs))]
    ttl: Duration,
    /// Raise the resource's fence right after the acquire.
    #[arg(long)]
    barrier: bool,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let arguments = AgentArguments::parse();
    let holder = &arguments.holder;
    let scope = &arguments.scope;
    let client = Client::connect(arguments.endpoints.clone(), Options::default())?;
    // The trust bundles are fetched now, so the write needs no cluster.
    let (_trust, guard) = pinned_guard(client.clone(), arguments.pin.clone()).await?;
    let session = client.open_session(holder, arguments.ttl).await?;
    let grant = session.request(scope).wait(wait::BOUND).send().await?;
    let acquired = json!({
        "certificate": grant.certificate(),
        "epoch": grant.epoch().get(),
        "session_id": session.id().to_string(),
    });
    report_step("acquired", &acquired);

    let refusal = match (&arguments.database, &arguments.mcp) {
        (Some(database), None) => write(&grant, &guard, database, &arguments).await?,
        (None, Some(url)) => mail(&grant, url, holder).await?,
        _ => bail!("give either --database or --mcp"),
    };
    if let Some(refusal) = refusal {
        report_step("refused", &refusal);
        return Ok(EXIT_SUPERSEDED.into());
    }
    report_step("written", &json!({}));
    match grant.release().await {
        Ok(released) => report_step("released", &json!({ "released": released })),
        Err(error) => {
            let reason = error.reason().map(Reason::as_str);
            report_step("lost", &json!({ "reason": reason }));
            return Ok(EXIT_SUPERSEDED.into());
        }
    }
    session.close().await?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the report to SQLite. Returns the refusal, if any.
async fn write(
    grant: &Grant,
    guard: &SqliteGuard,
    database: &Path,
    arguments: &AgentArguments,
) -> Result<Option<Value>> {
    let scope = grant.scope();
    let certificate = grant.certificate();
    let mut reports = Reports::open(database)?;
    if arguments.barrier {
        let receipt = reports.barrier(guard, scope, &certificate)?;
        report_step("barrier", &json!({ "raised": receipt.raised }));
    }
    hang().await?;
    let byline = Byline(arguments.holder.as_str(), grant.epoch().get());
    match reports.write(guard, scope, &certificate, byline) {
        Ok(_admitted) => Ok(None),
        Err(WriteError::Guard(error)) if error.refusal().is_some() => {
            let reason = error.reason().as_str();
            let message = error.to_string();
            Ok(Some(json!({ "reason": reason, "message": message })))
        }
        Err(error) => Err(error.into()),
    }
}

/// Mails the report with a tool call. Returns the refusal, if any.
async fn mail(grant: &Grant, url: &str, holder: &Holder) -> Result<Option<Value>> {
    let meta = grant.tool_meta(mail_tool::TOOL, None)?;
    hang().await?;
    let result = mail_tool::call(url, holder.as_str(), meta).await?;
    Ok(grant.check_tool_result(&result).err().map(|error| {
        let reason = error.reason().map(Reason::as_str);
        json!({ "reason": reason, "message": result["content"][0]["text"] })
    }))
}

async fn hang() -> Result<()> {
    report_step("ready", &json!({}));
    let line = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
    ensure!(line.await?? > 0, "stdin was closed before the write");
    Ok(())
}
