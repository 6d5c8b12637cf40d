//! `guard`: installs and operates the PostgreSQL guard. The SQL functions do the work.

mod database;
mod install;
mod reseed;
mod status;

use std::process::ExitCode;
use std::time::Duration;

use epoch_client::Client;
use epoch_core::TextKind;
use epoch_guard::postgres::{RefusalRecord, STEPS};
use serde_json::{Value, json};

use self::database::Connection;
use crate::args::{GuardAdvance, GuardCommand, GuardRefusals, GuardSql};
use crate::exit::Failure;
use crate::output::{Output, or_dash, pairs, rows};
use crate::{files, times};

pub(crate) fn calls_the_cluster(command: &GuardCommand) -> bool {
    match command {
        GuardCommand::Install(install) => install.bundle.is_none(),
        command => matches!(command, GuardCommand::Reseed(_)),
    }
}

pub(crate) async fn guard(
    client: impl Fn() -> Result<Client, Failure>,
    output: Output,
    command: GuardCommand,
    deadline: Duration,
) -> Result<ExitCode, Failure> {
    let open = async |database| Connection::open(database, deadline).await;
    match &command {
        GuardCommand::Sql(command) => sql(output, command)?,
        GuardCommand::Install(command) => {
            let mut connection = open(&command.database).await?;
            install::install(client, &mut connection, command).await?;
            return status::status(&mut connection, output).await;
        }
        GuardCommand::Status(database) => {
            return status::status(&mut open(database).await?, output).await;
        }
        GuardCommand::Refusals(command) => {
            refusals(&mut open(&command.database).await?, output, command).await?;
        }
        GuardCommand::Advance(command) => {
            advance(&mut open(&command.database).await?, output, command).await?;
        }
        GuardCommand::Reseed(command) => {
            let mut connection = open(&command.database).await?;
            reseed::reseed(&client()?, &mut connection, output, &command.prefix).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn sql(output: Output, command: &GuardSql) -> Result<(), Failure> {
    let GuardSql { from, to, .. } = *command;
    if from > to {
        let message = format!("--from {from} is after --to {to}");
        return Err(Failure::usage(message, "exchange them"));
    }
    let (mut steps, mut all) = (Vec::new(), String::new());
    for step in STEPS.iter().filter(|s| (from..=to).contains(&s.version)) {
        let sql = match command.no_transaction {
            true => step.statements(&command.schema),
            false => step.sql(&command.schema),
        };
        all += &sql;
        steps.push(json!({"version": step.version, "name": step.name, "sql": sql}));
    }
    output.raw(&json!({ "steps": steps }), all.as_bytes())
}

async fn refusals(
    connection: &mut Connection,
    output: Output,
    command: &GuardRefusals,
) -> Result<(), Failure> {
    let (guard, scope) = (connection.guard(), command.scope.as_ref());
    let found = guard.refusals(&mut connection.driver, scope, command.limit.into());
    let found = found.await?;
    output.result(&json!({ "refusals": found }), || {
        let row = |refusal: &RefusalRecord| {
            [
                times::rfc3339(refusal.at_ms),
                or_dash(refusal.scope.as_ref()),
                refusal.reason.clone(),
                or_dash(refusal.holder.as_ref()),
                refusal.message.clone(),
            ]
        };
        let header = ["AT", "SCOPE", "REASON", "HOLDER", "MESSAGE"];
        rows(header, found.iter().map(row))
    })
}

async fn advance(
    connection: &mut Connection,
    output: Output,
    command: &GuardAdvance,
) -> Result<(), Failure> {
    let bytes_max = TextKind::Certificate.bytes_max();
    let certificate = files::read_text(&command.certificate, "certificate", bytes_max)?;
    let guard = connection.guard();
    let receipt = guard.advance(&mut connection.driver, &command.scope, &certificate);
    let receipt = receipt.await?;
    let receipt = json!({
        "scope": receipt.scope,
        "incarnation": receipt.incarnation,
        "epoch": receipt.epoch,
        "raised": receipt.raised,
    });
    output.result(&receipt, || {
        let names = ["scope", "incarnation", "epoch", "raised"];
        pairs(names.map(|name| (name, cell(&receipt[name]))))
    })
}

/// A JSON value for a table.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
