//! An agent that waits for one scope and then holds it.
//!
//! The agent reports each step as a line of JSON. The line `release` on stdin releases the scope.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use epoch_client::Grant;
use epoch_core::{Holder, Scope};
use epoch_tests::agent::report_step;
use epoch_tests::{clock, scale};
use serde_json::json;

/// How long the agent waits for the scope: longer than any test runs.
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
    hold(&grant).await?;
    session.close().await?;
    Ok(())
}

/// Runs commands until the grant is released or stdin is closed. Reports a loss once.
async fn hold(grant: &Grant) -> Result<()> {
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
        // When the process resumes after a SIGSTOP, a command can arrive before `lost()` resolves.
        // So call `loss`, which reads the clock itself.
        if !loss_reported && let Some(loss) = grant.loss() {
            let ns = clock::boot_ns();
            let ms = clock::unix_ms();
            let loss = loss.to_string();
            report_step(
                "lost",
                &json!({ "loss": loss, "lost_ns": ns, "lost_ms": ms }),
            );
            loss_reported = true;
        }
        match command.as_str() {
            "" => {}
            "release" => {
                report_step("released", &json!({ "released": grant.release().await? }));
                return Ok(());
            }
            _ => bail!("unknown command {command:?}"),
        }
    }
}
