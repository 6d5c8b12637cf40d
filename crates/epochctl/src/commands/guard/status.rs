//! `guard status`.

use std::process::ExitCode;

use serde_json::Value;

use super::database::GuardConnection;
use super::json::{cell, items};
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::aligned;

pub(super) async fn status(cli: &Globals, mut connection: GuardConnection) -> CliResult<ExitCode> {
    connection.begin_as_owner().await?;
    let status = connection.json("SELECT epoch_guard.status()", &[]).await?;
    if status.is_null() {
        let message = "the guard's tables are empty, as after a schema-only dump";
        return Err(CliError::local(
            message,
            "run `epochctl guard install --pin PIN`",
        ));
    }
    cli.printer.result(&status, || status_text(&status))?;
    let blocked = items(&status["problems"]).any(|problem| problem["blocks"] == true);
    Ok(ExitCode::from(u8::from(blocked)))
}

fn status_text(status: &Value) -> String {
    let field = |name: &'static str| (name, cell(&status[name]));
    let members = |name: &str| status[name].as_object().into_iter().flatten();
    let bundle = cell(&status["bundle"]);
    let expires = cell(&status["bundle_expires_at"]);
    let mut rows = vec![
        field("version"),
        field("pin"),
        field("incarnation"),
        ("bundle", format!("{bundle}, until {expires}")),
        field("fences"),
        field("refusals"),
        field("overrides"),
    ];
    let setting = |(name, value): (&String, &Value)| format!("{name}={}", cell(value));
    rows.extend(members("settings").map(|member| ("setting", setting(member))));
    rows.extend(items(&status["writers"]).map(|role| ("writer", cell(role))));
    rows.extend(items(&status["maintainers"]).map(|role| ("maintainer", cell(role))));
    let table = |(name, template): (&String, &Value)| format!("{name}: {}", cell(template));
    rows.extend(members("tables").map(|member| ("protects", table(member))));
    rows.extend(items(&status["problems"]).map(|problem| {
        let level = match problem["blocks"] == true {
            true => "error",
            false => "warning",
        };
        let next_step = cell(&problem["next_step"]);
        let problem = cell(&problem["problem"]);
        (level, format!("{problem}; {next_step}"))
    }));
    aligned(rows.into_iter().map(|(name, text)| [name.to_owned(), text]))
}
