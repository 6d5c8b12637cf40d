//! `watch`: prints grant events, or the holder of one scope, one a line.

use epoch_client::{CurrentHolder, Error, Event, EventKind, Watched};
use epoch_core::{Cursor, Reason, Scope};
use epoch_proto::v1;
use serde_json::json;

use crate::args::{Globals, remark_if_prefix};
use crate::escape::shell_word;
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::supervisor::signals::CaughtSignals;
use crate::times;

#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// The scope to watch.
    #[arg(conflicts_with = "prefix")]
    scope: Option<Scope>,
    /// Watch the scopes that begin with this text, byte by byte. '' watches all.
    #[arg(long)]
    prefix: Option<String>,
    /// Start right after this cursor. Take the cursor from an event or from `list -o json`. Default:
    /// now.
    #[arg(long, value_name = "CURSOR")]
    after: Option<Cursor>,
    /// Print the scope's holder instead of events: now, and after each change. Use it to follow a
    /// leader. It continues through outages and restores.
    #[arg(long, requires = "scope", conflicts_with_all = ["prefix", "after"])]
    current: bool,
}

impl WatchArgs {
    /// Prints events. Ends at a terminating signal, or when stdout is closed.
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let mut signals = CaughtSignals::terminating()?;
        tokio::select! {
            biased;
            _signal = signals.next() => Ok(()),
            result = self.print_events(cli) => result,
        }
    }

    async fn print_events(self, cli: &Globals) -> CliResult {
        let (prefix, watched) = match (self.scope, self.prefix) {
            (Some(scope), _) if self.current => return print_holders(cli, &scope).await,
            (Some(scope), _) => {
                remark_if_prefix(&scope, "give --prefix TEXT");
                (scope.to_string(), Watched::Scope(scope))
            }
            (None, Some(prefix)) => (prefix.clone(), Watched::Prefix(prefix)),
            (None, None) => {
                let next_step = "name a scope, or --prefix ('' for all)";
                return Err(CliError::usage("nothing to watch is given", next_step));
            }
        };
        let client = cli.client()?;
        let opened = client.watch(watched, self.after).await;
        let mut watch = opened.map_err(|error| watch_error(error, &prefix, None))?;
        loop {
            let event = watch.next().await;
            let event = event.map_err(|error| watch_error(error, &prefix, watch.cursor()))?;
            let text = event_text(&event);
            let json = v1::Event::from(event);
            if !cli.printer.line(&json, text).await? {
                return Ok(());
            }
        }
    }
}

async fn print_holders(cli: &Globals, scope: &Scope) -> CliResult {
    let mut follow = cli.client()?.follow(scope);
    loop {
        let held = follow.next().await?;
        let text = held
            .as_ref()
            .map_or(format!("{scope}  free"), |held| holder_text(scope, held));
        let json = match held {
            None => json!({"scope": scope.as_str(), "held": false}),
            Some(held) => json!({
                "scope": scope.as_str(),
                "held": true,
                "epoch": held.epoch.get(),
                "holder": held.holder.as_str(),
                "session": held.session.to_string(),
                "metadata": held.metadata,
                "granted_ms": held.granted_ms,
            }),
        };
        if !cli.printer.line(&json, text).await? {
            return Ok(());
        }
    }
}

fn holder_text(scope: &Scope, held: &CurrentHolder) -> String {
    let since = times::rfc3339(held.granted_ms);
    let metadata = metadata_text(&held.metadata);
    format!(
        "{scope}  held  {}  {}  (since {since}){metadata}",
        held.epoch, held.holder
    )
}

fn metadata_text(metadata: &str) -> String {
    match metadata {
        "" => String::new(),
        text => format!("  (metadata {text:?})"),
    }
}

/// Adds advice on how to resume the watch. The user should resume after `cursor`, or list the scopes
/// again if the events were compacted.
fn watch_error(error: Error, prefix: &str, cursor: Option<Cursor>) -> CliError {
    if error.reason() != Some(Reason::WatchCompacted) {
        if let Some(cursor) = cursor {
            remark(format!("continue with --after {cursor}"));
        }
        return error.into();
    }
    CliError::from(error).with_next_step(format!(
        "list the current grants with `epochctl list -o json --prefix {}`, and watch again with \
         --after and the cursor it gives",
        shell_word(prefix)
    ))
}

fn event_text(event: &Event) -> String {
    let time = times::rfc3339(event.time_ms);
    let epoch = event.epoch;
    let mut line = format!("{time}  {:<11}  {epoch}  {}", event.kind, event.scope);
    if let Some(holder) = &event.holder {
        line += &format!("  {holder}");
    }
    if let Some(ended) = event.ended.filter(|ended| *ended != epoch) {
        line += &format!("  (ended {ended})");
    }
    if let Some(number) = event.replaced_by {
        line += &format!("  (replaced by attempt {number})");
    } else if let Some(cause) = &event.cause {
        line += &format!("  (cause {cause})");
    }
    if matches!(event.kind, EventKind::Granted | EventKind::Transferred) {
        line += &metadata_text(event.metadata.as_deref().unwrap_or_default());
    }
    line
}
