//! `guard status`.

use std::cmp::Ordering;
use std::process::ExitCode;
use std::time::Duration;

use epoch_core::{BundleRank, Incarnation, Pins};
use serde_json::{Value, json};

use super::database::GuardConnection;
use super::json::{cell, items};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, remark};
use crate::times;

/// How long to wait for the cluster. The wait is short, because `guard status` must also work without a
/// cluster.
const CLUSTER_WAIT: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;

/// Prints what the database reports.
pub(super) async fn status(cli: &Globals, connection: GuardConnection) -> CliResult<ExitCode> {
    print(cli, &read(connection).await?)
}

/// Prints what the database reports, and warns if the cluster has a newer trust bundle than the guard.
pub(super) async fn check(cli: &Globals, connection: GuardConnection) -> CliResult<ExitCode> {
    let mut status = read(connection).await?;
    match compare_with_cluster(cli, &status).await {
        Some(Standing::Outdated) => warn(
            &mut status,
            "the cluster has a newer trust bundle, so the guard may trust a retired key",
            "run `epochctl guard install` to import it",
        ),
        Some(Standing::OtherRoot) => warn(
            &mut status,
            "the cluster has a root key that the guard has no pin for, so the guard still trusts \
             the old key, and gets no new bundles",
            "get the new pin from the cluster's operator, and run `epochctl guard install --pin \
             NEW_PIN --replace-pin`",
        ),
        Some(Standing::Ahead) => warn(
            &mut status,
            "the guard has a newer trust bundle than the cluster, so it may refuse its certificates",
            "check that --endpoints are current nodes, and not from before a restore. If they are, \
             someone else has the root key: replace it",
        ),
        None if !status["bundle"].is_null() => remark(
            "cannot tell whether the trust bundle is the newest: the pinned cluster has not \
             answered at --endpoints",
        ),
        Some(Standing::Current) | None => {}
    }
    print(cli, &status)
}

fn warn(status: &mut Value, problem: &str, next_step: &str) {
    if let Some(problems) = status["problems"].as_array_mut() {
        problems.push(json!({ "blocks": false, "problem": problem, "next_step": next_step }));
    }
}

/// How the guard's trust bundle relates to the cluster's newest.
enum Standing {
    Current,
    Outdated,
    Ahead,
    OtherRoot,
}

/// Returns `None` if the guard has no bundle, or if no valid chain of its cluster arrives in time.
async fn compare_with_cluster(cli: &Globals, status: &Value) -> Option<Standing> {
    let pins = pins_in(status)?;
    let incarnation: Incarnation = serde_json::from_value(status["incarnation"].clone()).ok()?;
    let sequence = status["bundle"].as_u64()?;
    let client = cli.connect(cli.endpoints()).ok()?;
    client.look_up_endpoints().await.ok()?;
    let fetched = tokio::time::timeout(CLUSTER_WAIT, SuppliedChain::fetch(&client, 0)).await;
    let chain = fetched.ok()?.ok()?;
    let named = chain.own_pin().ok()?;
    if named.cluster == pins.cluster() && pins.starting_at(&named.root).is_none() {
        return Some(Standing::OtherRoot);
    }
    let newest = chain.newest_under(&pins).ok()?.rank();
    if named != *pins.first() {
        return Some(Standing::Outdated);
    }
    Some(
        match newest.cmp(&BundleRank {
            incarnation,
            sequence,
        }) {
            Ordering::Greater => Standing::Outdated,
            Ordering::Equal => Standing::Current,
            Ordering::Less => Standing::Ahead,
        },
    )
}

/// The pin in use and the pins that may follow it, from the result of `status()`.
pub(super) fn pins_in(status: &Value) -> Option<Pins> {
    let all = [&status["pin"]]
        .into_iter()
        .chain(items(&status["next_pins"]));
    all.map(cell).collect::<Vec<_>>().join(",").parse().ok()
}

pub(super) async fn read(mut connection: GuardConnection) -> CliResult<Value> {
    connection.begin_as_owner().await?;
    let status = connection.json("SELECT epoch_guard.status()", &[]).await?;
    if status.is_null() {
        let message = "the guard's tables are empty, as after a schema-only dump";
        return Err(CliError::local(
            message,
            "run `epochctl guard install --pin PIN`",
        ));
    }
    Ok(status)
}

pub(super) fn print(cli: &Globals, status: &Value) -> CliResult<ExitCode> {
    cli.printer.result(status, || status_text(status))?;
    let blocked = items(&status["problems"]).any(|problem| problem["blocks"] == true);
    Ok(ExitCode::from(u8::from(blocked)))
}

fn status_text(status: &Value) -> String {
    let field = |name: &'static str| (name, cell(&status[name]));
    let members = |name: &str| status[name].as_object().into_iter().flatten();
    let bundle = cell(&status["bundle"]);
    let expires = cell(&status["bundle_expires_at"]);
    let mut rows = vec![field("version"), field("pin")];
    rows.extend(items(&status["next_pins"]).map(|pin| ("next pin", cell(pin))));
    rows.extend([
        field("incarnation"),
        ("bundle", format!("{bundle}, until {expires}")),
        field("fences"),
        field("refusals"),
        field("overrides"),
    ]);
    let setting = |(name, value): (&String, &Value)| format!("{name}={}", cell(value));
    rows.extend(members("settings").map(|member| ("setting", setting(member))));
    rows.extend(items(&status["writers"]).map(|role| ("writer", cell(role))));
    rows.extend(items(&status["maintainers"]).map(|role| ("maintainer", cell(role))));
    let table = |(name, template): (&String, &Value)| format!("{name}: {}", cell(template));
    rows.extend(members("tables").map(|member| ("protects", table(member))));
    rows.extend(items(&status["forgetting"]).flat_map(forgetting_rows));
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

/// Formats an age in whole days if possible, because the user probably gave it in days. `times::human`
/// would split 90 days into months and hours.
pub(super) fn age_text(ms: u64) -> String {
    match ms % DAY_MS {
        0 => format!("{}d", ms / DAY_MS),
        _ => times::human(Duration::from_millis(ms)),
    }
}

/// Returns the status rows of one prefix. The prefix has a rule for forgetting scopes, a floor, or
/// both.
pub(super) fn forgetting_rows(entry: &Value) -> Vec<(&'static str, String)> {
    let prefix = cell(&entry["prefix"]);
    let mut rows = Vec::new();
    if let Some(ms) = entry["after_ms"].as_u64() {
        let after = age_text(ms);
        rows.push(("forgets", format!("{prefix} after {after}")));
    }
    if let Some(epoch) = entry["floor"]["epoch"].as_u64() {
        rows.push(("floor", format!("{prefix} at epoch {epoch}")));
    }
    rows
}
