//! `record clear`: deleting the records under a prefix.
//!
//! The command acquires each scope, and deletes the record as its holder. So the command needs no verb
//! of its own, and never deletes a record that a worker is using.

use std::time::Duration;

use epoch_client::{Client, RecordOptions, Session};
use epoch_core::{Reason, Scope};
use epoch_proto::{duration, v1};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::{Globals, positive};
use crate::exit::{CliError, CliResult};
use crate::holder;
use crate::output::{progress_bar, remark};

/// The TTL of the command's session. If the command is killed, its scopes stay held for this long.
const SESSION_TTL: Duration = Duration::from_secs(10);
const HOLDER: &str = "record-clear";
const REPEAT: &str = "run the command again";

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("scopes").required(true)))]
pub(crate) struct RecordClearArgs {
    /// Scopes that begin with this text, byte by byte. End the text with a slash; otherwise `a` also
    /// covers `ab`.
    #[arg(long, group = "scopes", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Every scope.
    #[arg(long, group = "scopes")]
    all: bool,
    /// Only records whose last write is at least this old, by this machine's clock.
    #[arg(long, value_name = "DURATION", value_parser = positive)]
    older_than: Option<Duration>,
    /// How many scopes to hold at once. They count against your limit of grants.
    #[arg(long, value_name = "NUMBER", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=512))]
    parallel: u16,
    /// Delete the records. Without this flag, the command only counts them, and fails.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Default, Serialize)]
struct ClearedRecords {
    deleted: u64,
    /// How many records were skipped because their scopes were in use.
    skipped: u64,
}

impl RecordClearArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        let records = self.select(&client).await?;
        if !self.yes {
            let message = format!("this would delete {} records for good", records.len());
            return Err(CliError::usage(message, "add --yes to do that"));
        }
        let session = client
            .open_session(&holder::for_caller(&client, HOLDER).await?, SESSION_TTL)
            .await?;
        let mut cleared = ClearedRecords::default();
        let result = self.delete_all(&session, &records, &mut cleared).await;
        // If the close fails, the session expires.
        drop(session.close().await);
        let ClearedRecords { deleted, skipped } = cleared;
        result.inspect_err(|_| remark(format!("at least {deleted} records were deleted")))?;
        cli.printer.result(&cleared, || match skipped {
            0 => format!("deleted {deleted} records"),
            _ => {
                format!("deleted {deleted} records, and skipped {skipped} whose scopes were in use")
            }
        })
    }

    /// Returns the scope and the revision of each record to delete.
    async fn select(&self, client: &Client) -> CliResult<Vec<(Scope, u64)>> {
        let ago = |age| epoch_os::clock::unix_ms().saturating_sub(duration::ceil_ms(age));
        let newest_ms = self.older_than.map_or(u64::MAX, ago);
        let request = v1::ListRecordsRequest {
            prefix: self.prefix.clone().unwrap_or_default(),
            ..v1::ListRecordsRequest::default()
        };
        let mut selected = Vec::new();
        for record in client.list_all(request).await?.records {
            if record.written_ms <= newest_ms {
                let scope =
                    Scope::parse(&record.scope).map_err(|error| CliError::local(error, REPEAT))?;
                selected.push((scope, record.revision));
            }
        }
        Ok(selected)
    }

    /// Deletes the records in rounds of `--parallel` at a time. Each round finishes before the next
    /// begins, because a session remembers only its latest request ids, and would refuse an acquire
    /// that lagged far behind the others.
    async fn delete_all(
        &self,
        session: &Session,
        records: &[(Scope, u64)],
        cleared: &mut ClearedRecords,
    ) -> CliResult {
        let progress = progress_bar("{wide_bar} {pos} of {len} records");
        progress.set_length(records.len() as u64);
        for round in records.chunks(self.parallel.into()) {
            let mut deletes = JoinSet::new();
            for (scope, revision) in round {
                deletes.spawn(delete(session.clone(), scope.clone(), *revision));
            }
            for result in deletes.join_all().await {
                match result.map_err(|error| (error.reason(), error)) {
                    Ok(()) => cleared.deleted += 1,
                    Err((
                        Some(Reason::ScopeHeld | Reason::LockDelayed | Reason::RevisionMismatch),
                        _,
                    )) => cleared.skipped += 1,
                    Err((Some(Reason::GrantLimit), error)) => {
                        return Err(CliError::from(error).with_next_step("give a lower --parallel"));
                    }
                    Err((_, error)) => return Err(error.into()),
                }
                progress.inc(1);
            }
        }
        Ok(())
    }
}

/// Deletes a record, unless it has changed since it was listed.
async fn delete(session: Session, scope: Scope, revision: u64) -> Result<(), epoch_client::Error> {
    let grant = session.acquire(&scope).await?;
    let options = RecordOptions {
        expected_revision: Some(revision),
        intent_id: None,
    };
    let deleted = grant.delete_record(options).await;
    match grant.release().await {
        // If the release is retried, the scope may already have its next holder. The resulting refusal
        // is not a failure.
        Err(error) if error.reason() != Some(Reason::EpochSuperseded) => Err(error),
        _ => deleted.map(drop),
    }
}
