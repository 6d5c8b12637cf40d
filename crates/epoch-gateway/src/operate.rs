//! The operator's commands. They use the ledger directly.

use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{IntentId, Scope, trimmed};
use epoch_guard::ledger::{Finish, Outcome, Reopen, Reopened, Resolution};
use serde_json::Value;
use uuid::Uuid;

use crate::ledger::Ledger;
use crate::settings::{Settings, WrongSettings};

const CALL_COLUMNS: &str =
    "id state begun_at_ms scope epoch holder summary intent cause resolved_by note";
const INTENT_COLUMNS: &str = "at_ms state intent";
const REFUSAL_COLUMNS: &str = "at_ms reason operation scope epoch holder intent message";

#[derive(clap::Args)]
pub(crate) struct Init {
    /// The gateway's settings file.
    #[arg(long)]
    config: Option<PathBuf>,
    /// The SQLite file. Default: EPOCH_LEDGER.
    #[arg(long)]
    ledger: Option<String>,
}

impl Init {
    pub(crate) async fn run(self) -> Result<()> {
        let flags = Settings {
            config: self.config,
            ledger: self.ledger,
            ..Settings::default()
        };
        let path = Ledger::create(&flags.load().context(WrongSettings)?).await?;
        print(&format!("created the ledger {path}"))
    }
}

#[derive(clap::Subcommand)]
pub(crate) enum Operation {
    /// List the calls whose outcome is unknown.
    Doubts {
        /// Also list the calls in flight, and those that were resolved.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        args: LedgerArgs,
    },
    /// End a doubt, after you have looked the call up at the upstream.
    #[command(group = clap::ArgGroup::new("outcome").required(true))]
    Resolve {
        /// The call's id, from `doubts`.
        #[arg(value_parser = |text: &str| text.trim().parse::<Uuid>())]
        call: Uuid,
        /// The call took effect. A retry of its intent is not forwarded.
        #[arg(long, group = "outcome")]
        done: bool,
        /// The call took no effect, and neither the upstream nor a paused gateway can still act on
        /// it.
        #[arg(long, group = "outcome")]
        not_done: bool,
        /// How you know the outcome. The note is recorded with your user name.
        #[arg(long)]
        note: String,
        #[command(flatten)]
        args: LedgerArgs,
    },
    /// List a scope's done and failed intents, the newest first.
    Intents {
        /// The scope.
        #[arg(value_parser = |text: &str| Scope::parse(trimmed(text)))]
        scope: Scope,
        /// How many intents to list.
        #[arg(long, default_value_t = 50)]
        limit: u32,
        #[command(flatten)]
        args: LedgerArgs,
    },
    /// Forget that an intent is done or has failed, so that its next call is forwarded.
    Reopen {
        /// The scope.
        #[arg(value_parser = |text: &str| Scope::parse(trimmed(text)))]
        scope: Scope,
        /// The intent's id, from `intents` or `refusals`.
        #[arg(allow_hyphen_values = true)]
        #[arg(value_parser = |text: &str| IntentId::parse(text.trim_end_matches(['\r', '\n'])))]
        intent: IntentId,
        /// Why the action may run again. It is recorded with your user name.
        #[arg(long)]
        note: String,
        #[command(flatten)]
        args: LedgerArgs,
    },
    /// List the latest refusals, the newest first.
    Refusals {
        /// How many refusals to list.
        #[arg(long, default_value_t = 50)]
        limit: u32,
        #[command(flatten)]
        args: LedgerArgs,
    },
}

#[derive(clap::Args)]
pub(crate) struct LedgerArgs {
    /// The gateway's settings file.
    #[arg(long)]
    config: Option<PathBuf>,
    /// The ledger's SQLite file or PostgreSQL URL. Default: EPOCH_LEDGER.
    #[arg(long)]
    ledger: Option<String>,
    /// The PostgreSQL guard's schema.
    #[arg(long)]
    schema: Option<String>,
    /// How to print results.
    #[arg(short, long, value_parser = ["table", "json"], default_value = "table")]
    output: String,
}

impl Operation {
    pub(crate) async fn run(self) -> Result<()> {
        let (Self::Doubts { args, .. }
        | Self::Resolve { args, .. }
        | Self::Intents { args, .. }
        | Self::Reopen { args, .. }
        | Self::Refusals { args, .. }) = &self;
        let flags = Settings {
            config: args.config.clone(),
            ledger: args.ledger.clone(),
            schema: args.schema.clone(),
            ..Settings::default()
        };
        let ledger = Ledger::open(&flags.load().context(WrongSettings)?, false).await?;
        let (rows, columns) = match &self {
            Self::Doubts { all, .. } => (
                serde_json::to_value(ledger.calls(*all).await?)?,
                CALL_COLUMNS,
            ),
            Self::Resolve {
                call, done, note, ..
            } => (resolve(&ledger, *call, *done, note).await?, CALL_COLUMNS),
            Self::Intents { scope, limit, .. } => {
                let intents = ledger.intents(scope.clone(), u64::from(*limit) + 1).await?;
                (cut(serde_json::to_value(intents)?, *limit), INTENT_COLUMNS)
            }
            Self::Reopen {
                scope,
                intent,
                note,
                ..
            } => (reopen(&ledger, scope, intent, note).await?, CALL_COLUMNS),
            Self::Refusals { limit, .. } => {
                let refusals = ledger.refusals(u64::from(*limit) + 1).await?;
                (cut(refusals, *limit), REFUSAL_COLUMNS)
            }
        };
        let text = match &rows {
            Value::Array(rows) if args.output == "table" => table(rows, columns),
            json => json.to_string(),
        };
        print(&text)
    }
}

fn print(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

/// Keeps the first `limit` rows, and prints a note if there were more. The caller must have asked
/// the ledger for one row too many.
fn cut(mut rows: Value, limit: u32) -> Value {
    if let Value::Array(rows) = &mut rows
        && rows.len() > limit as usize
    {
        rows.truncate(limit as usize);
        let note = "note: the list was cut at --limit: raise it to see earlier rows";
        drop(writeln!(std::io::stderr(), "{note}"));
    }
    rows
}

/// Builds a resolution from the operator's name and note. If the note is empty, the error uses
/// `what` to say what the note should contain.
fn resolution(note: &str, what: &str) -> Result<Resolution> {
    ensure!(!note.trim().is_empty(), "say in --note {what}");
    let user = ["SUDO_USER", "USER"]
        .iter()
        .find_map(|name| std::env::var(name).ok());
    Ok(Resolution {
        by: user.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw())),
        note: note.to_owned(),
    })
}

/// Reopens an intent, and returns the ledger's record of that as a list of one element.
async fn reopen(ledger: &Ledger, scope: &Scope, intent: &IntentId, note: &str) -> Result<Value> {
    let id = Uuid::now_v7();
    let reopen = Reopen {
        scope: scope.clone(),
        intent: intent.clone(),
        id,
        resolution: resolution(note, "why the action may run again")?,
    };
    let named = format!("the intent {:?} in {:?}", intent.as_str(), scope.as_str());
    match ledger.reopen(reopen).await? {
        Reopened::Now => {
            let mut calls = ledger.calls(true).await?;
            calls.retain(|record| record.id == id);
            Ok(serde_json::to_value(calls)?)
        }
        Reopened::NotFound => bail!(
            "{named} is neither done nor failed, and had no doubt, so nothing was changed; \
             `epoch-gateway intents SCOPE` lists the ids"
        ),
        Reopened::StillOpen => bail!(
            "{named} has an open call, so nothing was changed; wait for it, or find it with \
             `epoch-gateway doubts` and resolve it"
        ),
    }
}

/// Resolves a call in doubt, and returns its updated record as a list of one element.
async fn resolve(ledger: &Ledger, call: Uuid, is_done: bool, note: &str) -> Result<Value> {
    let finish = Finish {
        call,
        outcome: if is_done {
            Outcome::Done(Vec::new())
        } else {
            Outcome::NotDone
        },
        resolution: Some(resolution(note, "how you know the outcome")?),
    };
    let is_resolved = ledger.finish(finish).await?.is_some();
    match ledger
        .calls(true)
        .await?
        .iter()
        .find(|record| record.id == call)
    {
        Some(record) if is_resolved => Ok(serde_json::to_value([record])?),
        Some(record) => bail!(
            "the call {call} is {}, not in doubt; nothing was changed",
            record.state.replace('_', " ")
        ),
        None => bail!(
            "this ledger has no open call {call}; it may have ended since, so run `epoch-gateway doubts`"
        ),
    }
}

/// Formats the rows as a table, without the columns that no row has.
fn table(rows: &[Value], columns: &str) -> String {
    if rows.is_empty() {
        return "none".to_owned();
    }
    let columns = columns
        .split(' ')
        .filter(|name| rows.iter().any(|row| !row[name].is_null()));
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.add_row(
        columns
            .clone()
            .map(|name| name.trim_end_matches("_ms").to_uppercase())
            .collect::<Vec<_>>(),
    );
    for row in rows {
        table.add_row(
            columns
                .clone()
                .map(|name| cell(name, &row[name]))
                .collect::<Vec<_>>(),
        );
    }
    table
        .lines()
        .map(|line| line.trim().to_owned())
        .collect::<Vec<_>>()
        .join("\n")
}

fn cell(name: &str, value: &Value) -> String {
    match (value, value.as_u64()) {
        (Value::Null, _) => "-".to_owned(),
        // Escape the text: workers wrote it, and it must not control the terminal.
        (Value::String(text), _) => text
            .escape_debug()
            .to_string()
            .replace("\\\"", "\"")
            .replace("\\'", "'"),
        (_, Some(ms @ ..0x1000_0000_0000)) if name.ends_with("_ms") => {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        _ => value.to_string(),
    }
}
