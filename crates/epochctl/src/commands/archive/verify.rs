//! `history verify`: runs [`audit`], checks `--bundle` and `--witness`, and reports on each log.
//!
//! Invariant: all trust comes from the command line. No node is contacted, because the cluster is what
//! is being audited. The report is printed only after every check, so a failed audit never shows a log
//! as "verified".

use std::fs::File;
use std::io::{self, BufRead, Seek as _};
use std::path::{Path, PathBuf};

use epoch_core::{Pins, trimmed};
use epochd_history::{AuditedLog, BackupEnd, NoteKey, audit};
use serde::Serialize;
use serde_json::json;

use super::file::{failed, open, text_of};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, joined};
use crate::times::rfc3339;

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    /// The archives, oldest first, plain or in gzip. `-` is stdin.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The cluster and its root key, as `key pin` prints them. For archives from before a
    /// replacement of the root key, list the pins, oldest first.
    #[arg(long)]
    pin: Pins,
    /// Demand that this witness has cosigned each log's last archive. Repeatable.
    #[arg(long, value_name = "VKEY", value_parser = witness_key)]
    witness: Vec<NoteKey>,
    /// Demand that current keys have signed the last archive. The file is from `key bundle`.
    #[arg(long, value_name = "FILE")]
    bundle: Option<String>,
}

fn witness_key(text: &str) -> Result<NoteKey, &'static str> {
    NoteKey::of_witness(trimmed(text)).ok_or("give the witness's Ed25519 verifier key, NAME+ID+KEY")
}

impl VerifyArgs {
    pub(super) fn run(self, cli: &Globals) -> CliResult {
        let current = self
            .bundle
            .as_deref()
            .map(SuppliedChain::read)
            .transpose()?;
        let current = current.map(|chain| chain.trust(&self.pin)).transpose()?;
        let sources = self.files.iter().map(|path| Source::new(path));
        let sources: Vec<_> = sources.collect::<CliResult<_>>()?;
        let logs = audit(&self.pin, &sources, Source::open);
        let logs = logs.map_err(|(source, error)| failed(source.path, &error))?;
        // With `--bundle`, also require signatures by current keys. The audit alone accepts old
        // bundles, so an archive signed with stolen keys would pass it even after those keys were
        // retired.
        if let Some(bundle) = current.as_ref().and_then(|trust| trust.bundle())
            && let Some(last) = logs.last()
        {
            last.head.note.check_majority(bundle).map_err(|error| {
                let message = format!("the last archive's keys are not current: {error}");
                CliError::local(message, "export a new archive, and give it last")
            })?;
        }
        let logs = logs.iter().map(|log| LogReport::of(log, &self.witness));
        let logs: Vec<_> = logs.collect::<CliResult<_>>()?;
        let text = || joined(logs.iter().map(LogReport::text), "\n\n");
        cli.printer.result(&json!({"logs": logs}), text)
    }
}

/// An archive that can be read twice. Its file is reopened for each read, because there may be
/// thousands of archives.
struct Source<'a> {
    path: &'a Path,
    /// A temporary copy of the archive, if it came from a pipe.
    copy: Option<File>,
}

impl<'a> Source<'a> {
    fn new(path: &'a Path) -> CliResult<Self> {
        let mut given = open(path)?;
        let is_pipe = path == Path::new("-") || given.stream_position().is_err();
        let copy = is_pipe.then(|| {
            let mut copy = tempfile::tempfile()?;
            io::copy(&mut given, &mut copy).map(|_| copy)
        });
        let copy = copy.transpose().map_err(|error| {
            let message = format!(
                "cannot make a temporary copy of {}: {error}",
                path.display()
            );
            CliError::local(message, "give a file, or set TMPDIR to a folder with room")
        })?;
        Ok(Self { path, copy })
    }

    fn open(&self) -> io::Result<Box<dyn BufRead>> {
        let copy = self.copy.as_ref();
        let mut file = copy.map_or_else(|| File::open(self.path), File::try_clone)?;
        file.rewind().and_then(|()| text_of(file))
    }
}

/// What the audit has proved about one log. The field names are a stable interface.
#[derive(Serialize)]
struct LogReport<'a> {
    origin: &'a str,
    first: u64,
    size: u64,
    root: String,
    since_ms: Option<u64>,
    until_ms: Option<u64>,
    bundle_sequence: u64,
    backup: Option<&'a BackupEnd>,
    lost_entries: Option<u64>,
    replaced_ms: Option<u64>,
    outlived_restore: bool,
    unended_grants: usize,
    cosignatures: Vec<Cosignature<'a>>,
}

#[derive(Serialize)]
struct Cosignature<'a> {
    witness: &'a str,
    time_ms: u64,
}

impl<'a> Cosignature<'a> {
    /// Fails unless the witness with this key has cosigned the log's last checkpoint.
    fn require(log: &AuditedLog, key: &'a NoteKey) -> CliResult<Self> {
        let witness = key.name();
        let mut notes = log.head.witnessed.iter();
        let Some(time_s) = notes.find_map(|note| note.cosigned_s(key)) else {
            let origin = &log.end().origin;
            return Err(CliError::local(
                format!("{witness} has not cosigned the last archive of {origin}"),
                "check its key, see in `epochctl status` whether it refuses, and add a newer archive",
            ));
        };
        let time_ms = time_s.saturating_mul(1_000);
        Ok(Self { witness, time_ms })
    }
}

impl<'a> LogReport<'a> {
    fn of(log: &'a AuditedLog, witnesses: &'a [NoteKey]) -> CliResult<Self> {
        let origin = &log.end().origin;
        let (since_ms, until_ms) = log.period_ms.unzip();
        let cosignatures = witnesses.iter().map(|key| Cosignature::require(log, key));
        Ok(Self {
            origin,
            first: log.first,
            size: log.end().size,
            root: log.end().root.to_string(),
            since_ms,
            until_ms,
            bundle_sequence: log.head.bundle.terms().sequence,
            backup: log.backup.as_ref(),
            lost_entries: log.lost,
            replaced_ms: log.replaced_ms,
            outlived_restore: log.outlived_restore(),
            unended_grants: log.unended(),
            cosignatures: cosignatures.collect::<CliResult<_>>()?,
        })
    }

    fn text(&self) -> String {
        let first = self.first;
        let count = self.size - self.first;
        let bundle = self.bundle_sequence;
        let mut rows = vec![
            ("verified", self.origin.to_owned()),
            ("entries", format!("{count}, from number {first}")),
            ("root", self.root.clone()),
            ("signed", format!("by a majority of bundle {bundle}")),
        ];
        rows.extend(self.since_ms.map(|ms| ("first entry", rfc3339(ms))));
        rows.extend(self.until_ms.map(|ms| ("last entry", rfc3339(ms))));
        for Cosignature { witness, time_ms } in &self.cosignatures {
            rows.push(("cosigned", format!("by {witness} at {}", rfc3339(*time_ms))));
        }
        if let Some(backup) = self.backup {
            let origin = &backup.origin;
            let time = rfc3339(backup.time_ms);
            let lost = match self.lost_entries {
                Some(count) => format!("{count} of that log's archived entries"),
                None => "unknown without that log's archives".to_owned(),
            };
            rows.extend([
                ("restored", format!("from {origin} as of {time}")),
                ("lost", lost),
            ]);
        }
        if let Some(time) = self.replaced_ms.map(rfc3339) {
            let after = match self.outlived_restore {
                true => "its nodes ran on after that",
                false => "the archives do not show whether its nodes had stopped",
            };
            rows.extend([
                ("replaced", format!("at {time}; {after}")),
                ("unended", format!("{} of its grants", self.unended_grants)),
            ]);
        }
        aligned(
            rows.into_iter()
                .map(|(name, value)| [name.to_owned(), value]),
        )
    }
}
