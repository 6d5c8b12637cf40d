//! An agent that waits for one scope and then holds it.
//!
//! It reports each step as a line of JSON, and reads two commands from stdin: `release`, and
//! `put VALUE`, which writes the scope's record even if the grant is lost.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use epoch_client::{Client, Grant};
use epoch_core::{Holder, Reason, Scope};
use epoch_proto::v1::PutRecordRequest;
use epoch_tests::agent::report_step;
use epoch_tests::{clock, scale};
use serde_json::json;

/// Longer than any test.
const WAIT: Duration = Duration::from_secs(600);

/// Waits for one scope and holds it.
#[derive(Debug, Parser)]
struct WaiterArguments {
    /// Client listeners, separated by commas.
    endpoints: String,
    holder: Holder,
    scope: Scope,
    ttl_seconds: u64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = WaiterArguments::parse();
    let client = scale::client(&arguments.endpoints)?;
    let ttl = Duration::from_secs(arguments.ttl_seconds);
    let session = client.open_session(&arguments.holder, ttl).await?;
    report_step("opened", &json!({}));
    let grant = session.request(&arguments.scope).wait(WAIT).send().await?;
    report_step("granted", &json!({ "epoch": grant.epoch().get() }));
    hold(&client, &grant).await?;
    session.close().await?;
    Ok(())
}

/// Runs commands until the grant is released or stdin is closed. Reports a loss once.
async fn hold(client: &Client, grant: &Grant) -> Result<()> {
    let (sender, mut commands) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        std::io::stdin()
            .lines()
            .try_for_each(|line| sender.send(line))
    });
    let mut loss_reported = false;
    loop {
        let command = tokio::select! {
            () = grant.lost(), if !loss_reported => String::new(),
            line = commands.recv() => match line {
                Some(line) => line?,
                None => return Ok(()),
            },
        };
        // After a SIGSTOP, a command can win the race. `loss` reads the clock itself.
        if !loss_reported && let Some(loss) = grant.loss() {
            let (ns, ms, loss) = (clock::boot_ns(), clock::unix_ms(), loss.to_string());
            report_step(
                "lost",
                &json!({ "loss": loss, "lost_ns": ns, "lost_ms": ms }),
            );
            loss_reported = true;
        }
        match command.split_once(' ').unwrap_or((&command, "")) {
            ("", _) => {}
            ("put", value) => put(client, grant, value).await,
            ("release", _) => {
                report_step("released", &json!({ "released": grant.release().await? }));
                return Ok(());
            }
            _ => bail!("unknown command {command:?}"),
        }
    }
}

/// Writes with a plain call. `Grant` would not send a write after a loss, and it is the cluster that
/// must refuse it.
async fn put(client: &Client, grant: &Grant, value: &str) {
    let request = PutRecordRequest {
        scope: grant.scope().to_string(),
        epoch: grant.epoch().get(),
        session_id: grant.session().id().to_string(),
        value: value.into(),
        ..PutRecordRequest::default()
    };
    match client.record_put(request).await {
        Ok(written) => report_step("written", &json!({ "revision": written.revision })),
        Err(error) => {
            let (reason, message) = (error.reason().map(Reason::as_str), error.to_string());
            report_step("refused", &json!({ "reason": reason, "message": message }));
        }
    }
}
