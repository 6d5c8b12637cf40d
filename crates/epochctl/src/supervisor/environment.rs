//! The command's environment.

use std::process::Command;
use std::{env, fs, io};

use epoch_client::Grant;

use crate::supervisor::folder::RunFiles;
use crate::supervisor::lease_deadline::LEASE_VARIABLE;

/// The variables that the command does not inherit, because they give more than its grant does:
/// another session, this session, the folder with the cluster's root key, and a node's place in the
/// cluster.
const WITHHELD: [&str; 5] = [
    "EPOCHCTL_SESSION",
    "EPOCHCTL_OPEN_ID",
    "EPOCHCTL_KEYS",
    "EPOCHD_TICKET",
    "EPOCHD_TICKET_FILE",
];
/// A URL that PostgreSQL's clients reject for its port. An empty value would make `psql`
/// connect to its default database.
const DATABASE_WITHHELD: &str = "postgresql://localhost:withheld-by-epochctl-run";

/// Tells the command of its grant. It does not get the secret session id, with which it could end
/// the session.
pub(super) fn set(command: &mut Command, grant: &Grant, files: &RunFiles) -> io::Result<()> {
    for name in WITHHELD {
        command.env_remove(name);
    }
    // A URL here is the role of a gateway or of a guard's owner. A SQLite file has permissions of
    // its own.
    let is_url = |name| env::var(name).is_ok_and(|value| value.contains("://"));
    if is_url("EPOCH_LEDGER") {
        command.env_remove("EPOCH_LEDGER");
    }
    if is_url("EPOCHCTL_DATABASE") {
        command.env("EPOCHCTL_DATABASE", DATABASE_WITHHELD);
    }
    if let Some(task) = grant.task() {
        let intent = task.intent("").map_err(io::Error::other)?;
        // Remove what an enclosing `run` has set for its own task.
        command
            .env_remove("EPOCH_ATTEMPT")
            .env_remove("EPOCH_STEP")
            .env("EPOCH_TASK", task.as_str())
            .env("EPOCH_TASK_INTENT", intent.as_str());
        // `epoch-gateway stdio` reads this file, because an MCP client may not pass the variables on.
        let name = if grant.step().is_some() {
            "step"
        } else {
            "task"
        };
        fs::write(files.lease.with_file_name(name), intent.as_str())?;
    }
    if let Some(attempt) = grant.attempt() {
        command.env("EPOCH_ATTEMPT", attempt.to_string());
    }
    if let Some(step) = grant.step() {
        command.env("EPOCH_STEP", step.to_string());
    }
    command
        .env("EPOCH", grant.epoch().to_string())
        .env("EPOCH_SCOPE", grant.scope().as_str())
        .env("EPOCH_RUN_ID", grant.run_id())
        .env("EPOCH_CERT_FILE", &files.certificate)
        .env("EPOCH_BUNDLE_FILE", &files.bundles)
        .env(LEASE_VARIABLE, &files.lease)
        .env("EPOCH_PROGRESS_FILE", &files.progress)
        .env("EPOCH_SESSION", grant.session().hash().to_string());
    Ok(())
}
