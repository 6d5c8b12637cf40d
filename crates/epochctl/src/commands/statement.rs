//! `statement`: temporary exceptions that the operator signs with the root key.

use std::time::Duration;

use epoch_core::{
    MAX_FUTURE_MS_DEFAULT, MAX_FUTURE_S_MAX, Pin, Statement, StatementKind, TextKind, Validity,
};
use epoch_proto::v1;
use serde_json::json;

use crate::args::{Globals, RootKeyArg, positive, read_root_key, require};
use crate::exit::{CliError, CliResult};
use crate::output::{pairs, remark};
use crate::{files, times};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StatementCommand {
    /// Sign a statement with the root key, offline.
    #[command(subcommand)]
    Make(StatementMake),
    /// Verify a statement, and show what it allows.
    Check {
        /// The statement. `-` reads it from stdin, `@FILE` from a file.
        statement: String,
        /// The cluster and its root key, as `key pin` prints them.
        #[arg(long)]
        pin: Pin,
    },
    /// Send a statement to the cluster.
    Put {
        /// The statement. `-` reads it from stdin, `@FILE` from a file.
        statement: String,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StatementMake {
    /// Let the cluster grant scopes although its time is ahead of real time (CLOCK_POISONED).
    Clock(StatementArgs),
    /// Let guards accept epochs more than 24 hours ahead.
    MaxFuture {
        /// How far ahead: up to 366days, in whole seconds. If a guard already has a wider bound, it
        /// keeps that bound.
        #[arg(long, value_name = "DURATION", value_parser = max_future)]
        ahead: Duration,
        #[command(flatten)]
        args: StatementArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct StatementArgs {
    /// How long the statement is valid from now, in whole seconds.
    #[arg(long = "for", value_name = "DURATION", value_parser = whole_seconds)]
    duration: Duration,
    #[command(flatten)]
    root: RootKeyArg,
}

fn max_future(text: &str) -> Result<Duration, String> {
    let ahead = whole_seconds(text)?;
    let is_valid = ahead.as_secs() <= MAX_FUTURE_S_MAX;
    require(ahead, is_valid, "it must be at most 366days")
}

fn whole_seconds(text: &str) -> Result<Duration, String> {
    let time = positive(text)?;
    require(time, time.subsec_nanos() == 0, "give whole seconds")
}

impl StatementCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let read = |given| files::read_text(given, "statement", TextKind::Statement.bytes_max());
        match &self {
            Self::Make(StatementMake::Clock(args)) => args.sign(cli, StatementKind::Clock),
            Self::Make(StatementMake::MaxFuture { ahead, args }) => {
                if *ahead <= Duration::from_millis(MAX_FUTURE_MS_DEFAULT) {
                    remark("this changes nothing for guards with the default bound of 24h");
                }
                let seconds = ahead.as_secs();
                args.sign(cli, StatementKind::MaxFuture { seconds })
            }
            Self::Check { statement, pin } => show(
                cli,
                &check(&read(statement)?, pin, epoch_os::clock::unix_ms())?,
            ),
            Self::Put { statement } => {
                let statement = read(statement)?;
                let request = v1::PutStatementRequest { statement };
                let answer = cli.client()?.put_statement(request).await?;
                cli.printer.result(&answer, || "accepted")
            }
        }
    }
}

impl StatementArgs {
    fn sign(&self, cli: &Globals, kind: StatementKind) -> CliResult {
        let text = read_root_key(&self.root.root)?
            .sign_statement(validity(epoch_os::clock::unix_ms(), self.duration), kind)
            .map_err(|error| CliError::usage(format!("not signed: {error}"), "check --for"))?;
        cli.printer.result(&json!({ "statement": text }), || &text)
    }
}

fn validity(now_ms: u64, duration: Duration) -> Validity {
    let issued_at_s = now_ms / 1_000;
    Validity {
        issued_at_s,
        expires_at_s: issued_at_s.saturating_add(duration.as_secs()),
        // If two statements are issued in the same second, the one with the higher id wins. A later
        // UUIDv7 is higher.
        jti: uuid::Uuid::now_v7().to_string(),
    }
}

fn check(text: &str, pin: &Pin, now_ms: u64) -> CliResult<Statement> {
    Statement::verify(text, pin, now_ms)
        .map_err(|error| CliError::invalid(format!("the statement does not verify: {error}")))
}

fn show(cli: &Globals, statement: &Statement) -> CliResult {
    let (kind, says) = match statement.kind() {
        StatementKind::Clock => (
            "clock",
            "the cluster grants although its time is ahead".to_owned(),
        ),
        StatementKind::MaxFuture { seconds } => {
            let ahead = times::seconds(seconds);
            (
                "max_future",
                format!("guards accept epochs up to {ahead} ahead"),
            )
        }
    };
    let validity = statement.validity();
    let now_ms = epoch_os::clock::unix_ms();
    let text = pairs(&[
        ("kind", &kind),
        ("says", &says),
        ("cluster", &statement.cluster()),
        ("issued", &times::moment_s(validity.issued_at_s, now_ms)),
        ("expires", &times::moment_s(validity.expires_at_s, now_ms)),
        ("id", &validity.jti),
    ]);
    let claims: serde_json::Value = serde_json::from_str(&statement.to_json()).unwrap_or_default();
    let json = json!({ "valid": true, "claims": claims });
    cli.printer.result(&json, || text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW_S, root};

    #[test]
    fn a_statement_is_valid_for_its_duration_and_only_under_its_pin() {
        let now_ms = NOW_S * 1_000;
        let hour = Duration::from_secs(3_600);
        let kind = StatementKind::MaxFuture { seconds: 7 };
        let signed = root(1).sign_statement(validity(now_ms, hour), kind);
        let text = signed.unwrap();
        let pin = root(1).pin();
        assert_eq!(check(&text, &pin, now_ms).unwrap().kind(), kind);
        assert!(check(&text, &pin, now_ms + 3_599_999).is_ok());
        for refused in [
            check(&text, &pin, now_ms + 3_600_000),
            check(&text, &root(2).pin(), now_ms),
            check("x", &pin, now_ms),
        ] {
            assert_eq!(refused.unwrap_err().reason, "CERTIFICATE_INVALID");
        }
    }
}
