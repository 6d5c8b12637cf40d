//! `guard status`.

use std::cmp::Ordering;
use std::process::ExitCode;
use std::time::Duration;

use epoch_core::{BundleRank, Incarnation, Pins};
use epoch_guard::repair::Ahead;
use serde_json::{Value, json};

use super::database::GuardConnection;
use super::json::{cell, items};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, remark};
use crate::repairing::{Issued, Repairable as _, described};
use crate::times;

/// How long to wait for a cluster that is slow, but not known to be unreachable. The wait is short,
/// because `guard status` must also work without a cluster.
const CLUSTER_WAIT: Duration = Duration::from_secs(3);
/// How many fences that are ahead the text names. The JSON has all of them.
const SHOWN_AHEAD: usize = 20;
/// The guard's function `problems` has the same text.
const AHEAD: &str = "a fence or floor is ahead of the cluster, and refuses all of its grants";

/// Prints what the database reports.
pub(super) async fn status(cli: &Globals, mut connection: GuardConnection) -> CliResult<ExitCode> {
    print(cli, &read(&mut connection).await?)
}

/// Prints what the database reports, and what a comparison with the cluster shows.
pub(super) async fn check(cli: &Globals, mut connection: GuardConnection) -> CliResult<ExitCode> {
    let mut status = read(&mut connection).await?;
    if status["bundle"].is_null() {
        return print(cli, &status);
    }
    let issued = ask_cluster(cli).await;
    let compared = issued.and_then(|issued| Some((compare(&status, &issued.chain)?, issued)));
    let Some((standing, issued)) = compared else {
        remark(
            "cannot tell whether the trust bundle is the newest, or whether the root key was \
             replaced: the pinned cluster has not answered at --endpoints",
        );
        return print(cli, &status);
    };
    standing.report(&mut status);
    if !matches!(standing, Standing::OtherRoot) {
        let found = connection.ahead(issued.cluster, issued.ceiling).await?;
        add_ahead(&mut status, issued.confirm(found).await);
    }
    print(cli, &status)
}

/// Returns `None` if no valid chain arrives in time.
pub(super) async fn ask_cluster(cli: &Globals) -> Option<Issued> {
    let client = cli.connect(cli.endpoints()).ok()?;
    client.look_up_endpoints().await.ok()?;
    tokio::select! {
        _ = client.unreachable() => None,
        issued = tokio::time::timeout(CLUSTER_WAIT, Issued::fetch(&client)) => issued.ok()?.ok(),
    }
}

/// Adds a problem. If it `blocks`, the command exits with 1.
pub(super) fn add_problem(status: &mut Value, blocks: bool, problem: &str, next_step: &str) {
    if let Some(problems) = status["problems"].as_array_mut() {
        problems.push(json!({ "blocks": blocks, "problem": problem, "next_step": next_step }));
    }
}

/// Lists what is ahead of the cluster. PostgreSQL has the same problem in its own report, for what is
/// above the incarnation that it trusts.
pub(super) fn add_ahead(status: &mut Value, ahead: CliResult<Vec<Ahead>>) {
    let ahead = match ahead {
        Ok(ahead) if ahead.is_empty() => return,
        Ok(ahead) => ahead,
        Err(unknown) => {
            let next_step = "try again, with the permission to read that scope";
            return add_problem(status, true, &unknown.message, next_step);
        }
    };
    if items(&status["ahead"]).next().is_none() {
        let next_step = "check that --endpoints are not from before a restore, because to such nodes \
             genuine fences look forged. If a key has leaked, replace it, and then run `epochctl \
             guard repair`";
        add_problem(status, true, AHEAD, next_step);
    }
    status["ahead"] = ahead.iter().map(described).collect();
}

/// Makes what is ahead a warning. It is expected after a change of pins, which must come before its repair.
pub(super) fn demote_ahead(status: &mut Value) {
    let problems = status["problems"].as_array_mut().into_iter().flatten();
    for problem in problems.filter(|problem| problem["problem"] == AHEAD) {
        problem["blocks"] = json!(false);
    }
}

/// How the guard's trust bundle relates to the cluster's newest.
enum Standing {
    Current,
    Outdated,
    Newer,
    /// The guard refuses every certificate of these nodes.
    LaterIncarnation,
    /// The cluster has moved on to one of the guard's next pins.
    NextRoot,
    OtherRoot,
}

impl Standing {
    fn report(&self, status: &mut Value) {
        let (blocks, problem, next_step) = match self {
            Self::Current => return,
            Self::Outdated => (
                false,
                "the cluster has a newer trust bundle, so the guard may trust a retired key",
                "run `epochctl guard install` to import it",
            ),
            Self::Newer => (
                false,
                "the guard has a newer trust bundle than the cluster, so it may refuse its \
                 certificates",
                "check that --endpoints are current nodes, and not from before a restore. If they \
                 are, someone else has the root key: replace it",
            ),
            Self::LaterIncarnation => (
                true,
                "the guard trusts a later incarnation than the cluster has, so it refuses all of \
                 its certificates",
                "check that --endpoints are current nodes, and not from before a restore. If they \
                 are, the guard has a trial restore's bundle, or someone else has the root key: \
                 replace that key",
            ),
            Self::NextRoot => (
                true,
                "the cluster has replaced its root key, and the old key can still write here",
                "run `epochctl guard install` to import the new key's bundle",
            ),
            Self::OtherRoot => (
                true,
                "the cluster has a root key that the guard has no pin for, so the old key can \
                 still write here, and the guard gets no new bundles",
                "get the current pin from the cluster's operator, and run `epochctl guard install \
                 --pin PIN --replace-pin`",
            ),
        };
        add_problem(status, blocks, problem, next_step);
    }
}

/// Returns `None` if the chain is not of the guard's cluster.
fn compare(status: &Value, chain: &SuppliedChain) -> Option<Standing> {
    let pins = pins_in(status)?;
    let incarnation: Incarnation = serde_json::from_value(status["incarnation"].clone()).ok()?;
    let sequence = status["bundle"].as_u64()?;
    let named = chain.own_pin().ok()?;
    if named.cluster == pins.cluster() && pins.starting_at(&named.root).is_none() {
        return Some(Standing::OtherRoot);
    }
    let newest = chain.newest_under(&pins).ok()?.rank();
    if named != *pins.first() {
        return Some(Standing::NextRoot);
    }
    Some(
        match newest.cmp(&BundleRank {
            incarnation,
            sequence,
        }) {
            Ordering::Greater => Standing::Outdated,
            Ordering::Equal => Standing::Current,
            Ordering::Less if newest.incarnation < incarnation => Standing::LaterIncarnation,
            Ordering::Less => Standing::Newer,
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

pub(super) async fn read(connection: &mut GuardConnection) -> CliResult<Value> {
    connection.begin_as_owner().await?;
    let status = connection.json("SELECT epoch_guard.status()", &[]).await?;
    connection.commit().await?;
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
    Ok(exit_code(status))
}

pub(super) fn exit_code(status: &Value) -> ExitCode {
    let blocked = items(&status["problems"]).any(|problem| problem["blocks"] == true);
    ExitCode::from(u8::from(blocked))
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
        ("event trigger", cell(&status["event_trigger"])),
    ]);
    let setting = |(name, value): (&String, &Value)| format!("{name}={}", cell(value));
    rows.extend(members("settings").map(|member| ("setting", setting(member))));
    rows.extend(items(&status["writers"]).map(|role| ("writer", cell(role))));
    rows.extend(items(&status["maintainers"]).map(|role| ("maintainer", cell(role))));
    let table = |(name, template): (&String, &Value)| format!("{name}: {}", cell(template));
    rows.extend(members("tables").map(|member| ("protects", table(member))));
    for (table, roles) in members("inserters") {
        rows.extend(items(roles).map(|role| ("inserter", format!("{table}: {}", cell(role)))));
    }
    rows.extend(items(&status["forgetting"]).flat_map(forgetting_rows));
    rows.extend(problem_rows(status));
    aligned(rows.into_iter().map(|(name, text)| [name.to_owned(), text]))
}

/// Returns the rows of what is ahead of the cluster, and of the problems.
pub(super) fn problem_rows(status: &Value) -> Vec<(&'static str, String)> {
    let mut ahead = items(&status["ahead"]).map(|row| {
        let [kind, name, incarnation, epoch] =
            ["kind", "name", "incarnation", "epoch"].map(|column| cell(&row[column]));
        let text = format!("{kind} {name} at epoch {epoch} of incarnation {incarnation}");
        ("ahead", text)
    });
    let mut rows: Vec<_> = ahead.by_ref().take(SHOWN_AHEAD).collect();
    if let more @ 1.. = ahead.count() {
        rows.push(("ahead", format!("{more} more, which -o json lists")));
    }
    rows.extend(items(&status["problems"]).map(|problem| {
        let level = match problem["blocks"] == true {
            true => "error",
            false => "warning",
        };
        let next_step = cell(&problem["next_step"]);
        let problem = cell(&problem["problem"]);
        (level, format!("{problem}; {next_step}"))
    }));
    rows
}

/// Returns the status rows of one prefix. The prefix has a rule for forgetting scopes, a floor, or
/// both.
pub(super) fn forgetting_rows(entry: &Value) -> Vec<(&'static str, String)> {
    let prefix = cell(&entry["prefix"]);
    let mut rows = Vec::new();
    if let Some(ms) = entry["after_ms"].as_u64() {
        let after = times::human(Duration::from_millis(ms));
        rows.push(("forgets", format!("{prefix} after {after}")));
    }
    if let Some(epoch) = entry["floor"]["epoch"].as_u64() {
        rows.push(("floor", format!("{prefix} at epoch {epoch}")));
    }
    rows
}
