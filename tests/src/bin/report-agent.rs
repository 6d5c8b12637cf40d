//! The demo's agent: it acquires one scope and writes one report.
//!
//! It reports each step as a line of JSON. Before the write it waits for a line on stdin, where a
//! real agent would hang in a long call. It deliberately does not check its session again: the
//! resource must stop a late write, whatever the writer does.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;
use epoch_client::{Client, Endpoint, Options};
use epoch_core::{Holder, Pin, Reason, Scope};
use epoch_guard::sqlite::WriteError;
use epoch_tests::agent::{EXIT_SUPERSEDED, report_step};
use epoch_tests::report::{Byline, Reports, pinned_guard};
use epoch_tests::wait;
use serde_json::json;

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
    database: PathBuf,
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
    let (holder, scope) = (&arguments.holder, &arguments.scope);
    let client = Client::connect(arguments.endpoints, Options::default())?;
    // The trust bundles are fetched now, so the write needs no cluster.
    let (_trust, guard) = pinned_guard(client.clone(), arguments.pin).await?;
    let session = client.open_session(holder, arguments.ttl).await?;
    let grant = session.request(scope).wait(wait::BOUND).send().await?;
    let certificate = grant.certificate().to_string();
    let acquired = json!({ "certificate": certificate, "session_id": session.id().to_string() });
    report_step("acquired", &acquired);

    let mut reports = Reports::open(&arguments.database)?;
    if arguments.barrier {
        let receipt = reports.barrier(&guard, scope, &certificate)?;
        report_step("barrier", &json!({ "raised": receipt.raised }));
    }
    report_step("ready", &json!({}));
    let line = tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
    ensure!(line.await?? > 0, "stdin was closed before the write");

    let byline = Byline(holder.as_str(), grant.epoch().get());
    match reports.write(&guard, scope, &certificate, byline) {
        Ok(_admitted) => report_step("written", &json!({})),
        Err(WriteError::Guard(error)) if error.refusal().is_some() => {
            let (reason, message) = (error.reason().as_str(), error.to_string());
            report_step("refused", &json!({ "reason": reason, "message": message }));
            return Ok(EXIT_SUPERSEDED.into());
        }
        Err(error) => return Err(error.into()),
    }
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
