//! `watch`: prints grant events, one a line.

use epoch_client::{Ending, Error, Event, Watched};
use epoch_core::{Cursor, Reason, Scope};
use epoch_proto::v1;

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
            let event = watch.next_with_ending().await;
            let (event, ending) =
                event.map_err(|error| watch_error(error, &prefix, watch.cursor()))?;
            let text = event_text(&event, &ending);
            let json = v1::Event {
                cause: ending.cause,
                replaced_by: ending.replaced_by.map(u64::from),
                ..event.into()
            };
            if !cli.printer.line(&json, text).await? {
                return Ok(());
            }
        }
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

fn event_text(event: &Event, ending: &Ending) -> String {
    let time = times::rfc3339(event.time_ms);
    let epoch = event.epoch;
    let mut line = format!("{time}  {:<11}  {epoch}  {}", event.kind, event.scope);
    if let Some(holder) = &event.holder {
        line += &format!("  {holder}");
    }
    if let Some(ended) = event.ended.filter(|ended| *ended != epoch) {
        line += &format!("  (ended {ended})");
    }
    if let Some(number) = ending.replaced_by {
        line += &format!("  (replaced by attempt {number})");
    } else if let Some(cause) = &ending.cause {
        line += &format!("  (cause {cause})");
    }
    line
}
