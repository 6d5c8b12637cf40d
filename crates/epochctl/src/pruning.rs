//! This module has what `git` and `object` share for `prune` and `retention`: the flags, the facts that
//! are fetched from the cluster, and the reports.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::{Epoch, Scope};
use epoch_guard::document::{IntentLifetime, KeptFor, Prune, Pruned, Retention};
use epoch_guard::repair::FenceHeight;
use epoch_proto::v1;
use serde_json::json;

use crate::args::{Globals, positive};
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{remark, table};
use crate::{escape, times};

/// How many scopes the text output names. The JSON output has all of them.
const SHOWN_SCOPES: usize = 20;

#[derive(Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Only scopes that begin with this text, such as `jobs/`. Choose a prefix whose scopes are each
    /// used for one job only.
    #[arg(long, required_unless_present = "intents_only", value_parser = prefix)]
    prefix: Option<String>,
    /// Remove a fence that was unused for this long, such as 30d. The time must exceed the longest
    /// delay after which your job queue may retry a job.
    #[arg(long, value_name = "DURATION", value_parser = positive)]
    #[arg(required_unless_present = "intents_only")]
    after: Option<Duration>,
    /// Keep every fence, and only drop expired intents. Without --prefix, this covers all scopes.
    #[arg(long, conflicts_with = "after")]
    intents_only: bool,
    /// Make the changes.
    #[arg(long)]
    yes: bool,
}

fn prefix(text: &str) -> Result<String, String> {
    if text.is_empty() || text.ends_with('*') {
        return Err(
            "give the text that the scopes begin with, such as jobs/, without a *".to_owned(),
        );
    }
    Ok(text.to_owned())
}

#[derive(Debug, clap::Args)]
pub(crate) struct IntentAgeArg {
    /// How long the store recognises a repeated write by its intent id. The setting applies to all
    /// scopes and writers. A new store uses 7d.
    #[arg(long, value_name = "DURATION", value_parser = intent_age)]
    pub(crate) intent_age: Option<IntentLifetime>,
}

fn intent_age(text: &str) -> Result<IntentLifetime, String> {
    IntentLifetime::try_from(positive(text)?).map_err(|error| error.to_string())
}

impl PruneArgs {
    /// Builds the prune's request. The cluster supplies its id, its incarnation and the scopes that are
    /// held.
    pub(crate) async fn ask_cluster(self, cli: &Globals) -> CliResult<Prune> {
        let client = cli.client()?;
        let prefix = self.prefix.unwrap_or_default();
        let unknown = |error: CliError| CliError {
            message: format!(
                "cannot ask the cluster which scopes are held: {}",
                error.message
            ),
            ..error
        };
        let malformed =
            || CliError::local("the cluster's answer is malformed", "check the endpoints");
        // The prune raises the floor only over epochs from before this time. Read the time before
        // listing the held scopes, so that a grant made after the listing has an epoch above the floor.
        let now_s = epoch_os::clock::unix_ms() / 1_000;
        let chain = SuppliedChain::fetch(&client, 0).await.map_err(unknown)?;
        let terms = chain.bundles.last().ok_or_else(malformed)?.bundle().terms();
        let request = v1::ListRequest {
            prefix: prefix.clone(),
            ..v1::ListRequest::default()
        };
        let incarnation = terms.incarnation;
        let listed = client.list_all(request).await;
        let grants = listed.map_err(|error| unknown(error.into()))?.scopes;
        let held: Option<BTreeMap<_, _>> = grants
            .into_iter()
            .map(|grant| {
                let epoch = Epoch::new(grant.epoch?).ok()?;
                Some((
                    Scope::try_from(grant.scope).ok()?,
                    FenceHeight { incarnation, epoch },
                ))
            })
            .collect();
        Ok(Prune {
            prefix,
            after: self.after,
            is_dry_run: !self.yes,
            cluster: terms.cluster,
            incarnation,
            held: held.ok_or_else(malformed)?,
            now_s,
        })
    }
}

/// Prints the report, and then fails if any fence could not be read.
pub(crate) fn print_report(cli: &Globals, prune: &Prune, report: &Pruned) -> CliResult {
    let mut json = json!(report);
    json["dry_run"] = prune.is_dry_run.into();
    cli.printer.result(&json, || report_text(prune, report))?;
    if report.forgotten.is_empty() && report.kept.is_empty() {
        remark(format!("no scope here begins with {:?}", prune.prefix));
    } else if prune.is_dry_run && !report.forgotten.is_empty() {
        remark(
            "nothing was changed; to prune, add --yes. Upgrade the writers first: a version without \
             `prune` ignores the floor, and can write late to a pruned scope",
        );
    } else if prune.is_dry_run && report.trimmed > 0 {
        remark("nothing was changed; to prune, add --yes");
    }
    if report.kept.contains_key(&KeptFor::AboveHolders) {
        remark(
            "some fences stay, because removing them would shut out current holders; prune again \
             when those grants have ended, or prune each longer --prefix by itself",
        );
    }
    check_undamaged(&report.damaged)
}

/// Fails if a command has left fences that it could not read.
pub(crate) fn check_undamaged(damaged: &[String]) -> CliResult {
    match damaged.first() {
        Some(first) => Err(CliError::local(
            format!(
                "unreadable fences were left ({}); the first: {first}",
                damaged.len()
            ),
            "list them with -o json",
        )),
        None => Ok(()),
    }
}

fn report_text(prune: &Prune, report: &Pruned) -> String {
    let (removed, dropped) = match prune.is_dry_run {
        true => ("to remove", "to drop"),
        false => ("removed", "dropped"),
    };
    let count = report.forgotten.len();
    let mut lines = vec![format!("fences {removed}: {count}")];
    for scope in report.forgotten.iter().take(SHOWN_SCOPES) {
        lines.push(format!("  {}", escape::line(scope.as_str())));
    }
    if count > SHOWN_SCOPES {
        lines.push(format!(
            "  and {} more, which -o json lists",
            count - SHOWN_SCOPES
        ));
    }
    for (cause, count) in &report.kept {
        lines.push(format!("fences kept, {cause}: {count}"));
    }
    if report.trimmed > 0 {
        lines.push(format!(
            "kept fences with expired intents {dropped}: {}",
            report.trimmed
        ));
    }
    lines.join("\n")
}

pub(crate) fn print_retention(cli: &Globals, retention: &Retention) -> CliResult {
    let floors = retention.floors();
    let json = json!({"intent_age_s": retention.intent_age().as_secs(), "floors": floors});
    let mut text = format!("intent age  {}", times::human(retention.intent_age()));
    if !floors.is_empty() {
        text += "\n\n";
        text += &table(
            floors,
            &[
                ("PREFIX", &|floor| floor.prefix.clone()),
                ("FLOOR", &|floor| floor.height.epoch.to_string()),
                ("GRANTED", &|floor| {
                    times::granted(Some(floor.height.epoch.get()))
                }),
                ("CLUSTER", &|floor| floor.cluster.to_string()),
            ],
        );
    }
    cli.printer.result(&json, || text)
}
