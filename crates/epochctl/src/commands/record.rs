//! `record`: the value that is stored with a scope.

mod clear;
mod list;

use std::path::PathBuf;
use std::time::Duration;

use epoch_core::{IntentId, Reason, Scope};
use epoch_proto::{CALL_ID_PREFIX, v1};

use crate::args::{Globals, positive};
use crate::commands::grant::GrantArgs;
use crate::exit::{CliError, CliResult};
use crate::output::{remark, remark_if_unknown, revision_text};
use crate::{files, times};

/// The most bytes of a value that are read, in case the input is endless. This is more than a node
/// accepts, so that a value that is too long is refused by the node, whose error gives the real limit.
const VALUE_BYTES_MAX: usize = 16 * 1_024;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RecordCommand {
    /// Write the record, as the scope's current holder.
    Put {
        #[command(flatten)]
        write: RecordWriteArgs,
        /// The value, at most 4 KiB. `-` reads it from stdin. Or give `--file`.
        #[arg(required_unless_present = "file", conflicts_with = "file")]
        #[arg(value_name = "VALUE|--file FILE")]
        value: Option<String>,
        /// A file whose bytes are the value.
        #[arg(long)]
        file: Option<PathBuf>,
        /// How long until the record expires, from 1s to 365d. If the scope is held at that time, the
        /// record expires when that grant ends. Default: never.
        #[arg(long, value_name = "DURATION", value_parser = positive)]
        ttl: Option<Duration>,
    },
    /// Read the record; this needs no grant. Prints the raw value, or JSON with `-o json`.
    Get {
        /// The scope, such as reports/research-note.
        scope: Scope,
    },
    /// Delete the record, as the scope's current holder.
    Delete(RecordWriteArgs),
    /// List the records under a prefix, without their values.
    List(list::RecordListArgs),
    /// Delete the records under a prefix. The command briefly acquires each scope, and skips scopes
    /// that are held.
    Clear(clear::RecordClearArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecordWriteArgs {
    #[command(flatten)]
    grant: GrantArgs,
    /// Write only if this is the current revision; 0 means no record. Default: any.
    #[arg(long, value_name = "NUMBER")]
    expected_revision: Option<u64>,
    /// An id for this action, so that repeating it changes nothing. Default: generated.
    #[arg(long, value_name = "ID")]
    intent: Option<IntentId>,
}

impl RecordCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::Put {
                write,
                value,
                file,
                ttl,
            } => {
                let value = match (value, file) {
                    (Some(text), _) if text != "-" => text.into_bytes(),
                    (_, Some(path)) => files::read_file(&path, "value", VALUE_BYTES_MAX)?,
                    (_, None) => files::read_stdin("value", VALUE_BYTES_MAX)?,
                };
                write.put(cli, value, ttl).await
            }
            Self::Get { scope } => {
                let request = v1::GetRecordRequest {
                    scope: scope.to_string(),
                };
                let record = cli.client()?.record_get(request).await?;
                if record.value.is_none() {
                    remark(format!("{scope} has no record"));
                }
                let value = record.value.as_deref().unwrap_or_default();
                cli.printer.raw(&record, value)
            }
            Self::Delete(write) => write.delete(cli).await,
            Self::List(args) => args.run(cli).await,
            Self::Clear(args) => Box::pin(args.run(cli)).await,
        }
    }
}

impl RecordWriteArgs {
    async fn put(self, cli: &Globals, value: Vec<u8>, ttl: Option<Duration>) -> CliResult {
        let (intent, failed) = intent(self.intent);
        let request = v1::PutRecordRequest {
            scope: self.grant.scope.into(),
            epoch: self.grant.epoch.get(),
            session_id: self.grant.session.id()?,
            value,
            ttl: ttl.map(times::to_api),
            expected_revision: self.expected_revision,
            intent_id: Some(intent),
            request_id: None,
        };
        let answer = cli.client()?.record_put(request).await.map_err(failed)?;
        let text = revision_text(answer.revision, answer.replayed);
        cli.printer.result(&answer, || text)
    }

    async fn delete(self, cli: &Globals) -> CliResult {
        let (intent, failed) = intent(self.intent);
        let request = v1::DeleteRecordRequest {
            scope: self.grant.scope.into(),
            epoch: self.grant.epoch.get(),
            session_id: self.grant.session.id()?,
            expected_revision: self.expected_revision,
            intent_id: Some(intent),
            request_id: None,
        };
        let answer = cli.client()?.record_delete(request).await.map_err(failed)?;
        let revision = revision_text(answer.revision, answer.replayed);
        cli.printer.result(&answer, || match answer.deleted {
            true => format!("deleted, {revision}"),
            false => "there was no record".to_owned(),
        })
    }
}

/// Returns the intent id, and a function for `map_err` that prints the id if the outcome is unknown.
fn intent(given: Option<IntentId>) -> (String, impl FnOnce(epoch_client::Error) -> CliError) {
    let call_id = || format!("{CALL_ID_PREFIX}{}", uuid::Uuid::new_v4());
    let id = given.map_or_else(call_id, |id| id.to_string());
    let advice = format!("the outcome is unknown; retry with --intent {id}");
    let failed = |error: epoch_client::Error| match error.reason() {
        // The record no longer remembers the intent id, so a retry could write twice. Therefore do not
        // advise a retry.
        Some(Reason::RequestIdTooOld) => error.into(),
        _ => remark_if_unknown(advice)(error),
    };
    (id, failed)
}
