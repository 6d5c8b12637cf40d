//! `history export`.
//!
//! Invariant: an export succeeds only if a majority has signed its checkpoint, and its leaves hash to
//! that root. Only then does the temporary file get its final name, and it never replaces an existing
//! file. Otherwise an unusable archive would be noticed only at an audit, when the nodes may have
//! pruned its leaves.
//!
//! The export does not check the log's rules: an archive that breaks them is evidence. It also trusts
//! the pin that the cluster reports, so only `history verify` proves which cluster the log is from.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use epoch_client::Client;
use epoch_core::{Pin, SignedBundle};
use epoch_proto::v1;
use epochd_history::{
    ARCHIVE_FORMAT, ArchiveError, Checkpoint, Head, Note, SignedHead, append_line,
};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;

use super::file::{failed, open, text_of};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{progress_bar, remark};
use crate::{escape, files, termination};

/// How often an export is tried. Pruning, a new bundle or a slow witness can make a try fail.
const TRIES_MAX: u32 = 4;
/// The pause between tries, in which a follower can apply the checkpoint's bundle.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// A new file, or `-` for stdout. An existing file is never overwritten. If the name ends in .gz,
    /// the archive is compressed.
    file: PathBuf,
    /// Begin where this earlier archive ends. Only its first line is read.
    #[arg(long, value_name = "FILE")]
    after: Option<PathBuf>,
}

impl ExportArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        let earlier = self
            .after
            .as_deref()
            .map(EarlierArchive::read)
            .transpose()?;
        let path = self.file.as_path();
        let export = Export {
            client: cli.client()?,
            path,
            earlier,
        };
        let unwritable = |error| export.unwritable(&error);
        if path == Path::new("-") || path == Path::new("/dev/stdout") {
            let stdout = io::stdout().as_fd().try_clone_to_owned();
            let stdout = File::from(stdout.map_err(unwritable)?);
            let head = export.write(&stdout, false).await?;
            remark(summary(&head));
            return Ok(());
        }
        if path.symlink_metadata().is_ok() {
            return Err(unwritable(io::ErrorKind::AlreadyExists.into()));
        }
        let file = files::temporary_for(path).map_err(unwritable)?;
        let temporary = file.path().to_owned();
        termination::before_termination(|| drop(fs::remove_file(temporary)))?;
        let head = export.write(file.as_file(), true).await?;
        files::persist_new(file, path).map_err(unwritable)?;
        let end = &head.note.checkpoint;
        let json = json!({"origin": end.origin, "first": head.start.size(), "size": end.size});
        cli.printer.result(&json, || summary(&head))
    }
}

fn summary(head: &SignedHead) -> String {
    let first = head.start.size();
    let size = head.note.checkpoint.size;
    format!("entries exported: {}, from number {first}", size - first)
}

/// The archive of `--after`.
struct EarlierArchive<'a> {
    path: &'a Path,
    head: Head,
}

impl<'a> EarlierArchive<'a> {
    fn read(path: &'a Path) -> CliResult<Self> {
        let text = text_of(open(path)?).map_err(|error| failed(path, &error.into()))?;
        let head = Head::read(text).map_err(|error| failed(path, &error))?;
        Ok(Self { path, head })
    }

    /// Returns the earlier archive's verified checkpoint, or `None` if that archive belongs to a
    /// different log than `origin`.
    fn end_in(&self, origin: &str, pin: &Pin) -> CliResult<Option<Checkpoint>> {
        // Take the archive's own root key, which may have been replaced since. The export checks
        // later that the cluster's log continues this checkpoint.
        let first = self.head.bundles.first();
        let first = first.and_then(|text| SignedBundle::parse(text).ok());
        let own = first.map(|signed| signed.bundle().terms().pin());
        let own = own.filter(|own| own.cluster == pin.cluster);
        let signed = self
            .head
            .verify(&own.unwrap_or_else(|| pin.clone()).into())
            .map_err(|error| failed(self.path, &error))?;
        if signed.note.checkpoint.origin != origin {
            remark("a restore has begun a new log, so this archive starts from its beginning");
            return Ok(None);
        }
        Ok(Some(signed.note.checkpoint))
    }
}

/// The end of the log as the cluster reports it, with the signatures and bundles that should prove it.
/// They are not verified yet.
struct LogEnd {
    end: Checkpoint,
    reply: v1::HistoryCheckpointResponse,
    chain: SuppliedChain,
}

struct Export<'a> {
    client: Client,
    path: &'a Path,
    earlier: Option<EarlierArchive<'a>>,
}

/// The beginning of an archive: its head, and the first page of leaves.
struct Start {
    head: Head,
    signed: SignedHead,
    leaves: Vec<String>,
}

impl Export<'_> {
    /// Writes the archive to `out`. After a partial write, the export can start over only if
    /// `can_rewind` is set.
    async fn write(&self, mut out: &File, can_rewind: bool) -> CliResult<SignedHead> {
        for number in 1..=TRIES_MAX {
            let Some(start) = self.start(number == TRIES_MAX).await? else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            if let Some(head) = self.copy(start, out).await? {
                return Ok(head);
            }
            if !can_rewind {
                break;
            }
            let emptied = out.set_len(0).and_then(|()| out.rewind());
            emptied.map_err(|error| self.unwritable(&error))?;
        }
        Err(CliError::unavailable(
            "the archive is incomplete: entries were pruned, or keys changed, during the export",
            "try again; if it recurs, raise the nodes' --history-max-bytes",
        ))
    }

    /// Fetches the checkpoint, and the chain of trust bundles up to the bundle that lists the
    /// checkpoint's signers. Returns `None` if the node lacks that bundle. Unless this is the last
    /// try, also returns `None` if a witness has not cosigned yet.
    async fn fetch_end(&self, is_last: bool) -> CliResult<Option<LogEnd>> {
        let request = v1::HistoryCheckpointRequest {};
        let mut reply = self.client.history_checkpoint(request).await?;
        let checkpoint_of = |text: &str| Note::parse(text).map(|signed| signed.checkpoint);
        let end = checkpoint_of(&reply.checkpoint)
            .ok_or_else(|| invalid_answers("it has no checkpoint"))?;
        let witnesses = reply.witnessed.len();
        reply
            .witnessed
            .retain(|text| checkpoint_of(text).as_ref() == Some(&end));
        let lacks_witness = reply.witnessed.len() < witnesses;
        let mut chain = SuppliedChain::fetch(&self.client, 0).await?;
        chain
            .bundles
            .retain(|signed| signed.bundle().rank().sequence <= reply.bundle_sequence);
        if chain.newest() != reply.bundle_sequence || (lacks_witness && !is_last) {
            return Ok(None);
        }
        if lacks_witness {
            remark("a witness has not cosigned this checkpoint; see `epochctl status`");
        }
        Ok(Some(LogEnd { end, reply, chain }))
    }

    /// Builds and verifies the head. Returns `None` if the export should be tried again.
    async fn start(&self, is_last: bool) -> CliResult<Option<Start>> {
        let Some(LogEnd { end, reply, chain }) = self.fetch_end(is_last).await? else {
            return Ok(None);
        };
        let pin = chain.own_pin()?;
        let continued = match &self.earlier {
            Some(earlier) => earlier.end_in(&end.origin, &pin)?,
            None => None,
        };
        let size = end.size;
        let before = continued.as_ref().map_or(0, |earlier| earlier.size);
        if size < before {
            return Err(not_continued(&ArchiveError::Shortened { size, before }));
        }
        let v1::HistoryEntriesResponse {
            first,
            edge,
            entries: leaves,
        } = self.page(before).await?;
        if first > size {
            // The node has meanwhile pruned its history beyond the checkpoint, so try again.
            return Ok(None);
        }
        let head = Head {
            format: ARCHIVE_FORMAT.to_owned(),
            origin: end.origin,
            first,
            edge,
            bundles: chain
                .bundles
                .iter()
                .map(|signed| signed.to_text())
                .collect(),
            checkpoint: reply.checkpoint,
            witnessed: reply.witnessed,
        };
        let signed = head.verify(&pin.into()).map_err(invalid_answers)?;
        if first > before && self.earlier.is_some() {
            let lost = first - before;
            remark(format!(
                "{lost} entries since the earlier archive are pruned; export more often"
            ));
        } else if first > before {
            remark(format!(
                "the first {first} entries are left out: the node has pruned them, or has a gap after them"
            ));
        } else if continued.is_some_and(|earlier| earlier.root != signed.start.root()) {
            return Err(not_continued(&ArchiveError::Forked(before)));
        }
        Ok(Some(Start {
            head,
            signed,
            leaves,
        }))
    }

    /// Writes the head and the leaves up to its checkpoint. Returns `None` if the node prunes leaves
    /// before they are copied.
    async fn copy(&self, start: Start, out: &File) -> CliResult<Option<SignedHead>> {
        let Start {
            head,
            signed,
            mut leaves,
        } = start;
        let mut edge = signed.start.clone();
        let size = signed.note.checkpoint.size;
        let mut text = escape::json(&serde_json::to_string(&head).map_err(invalid_answers)?) + "\n";
        let bar = progress_bar("{wide_bar} {pos}/{len} entries {eta}");
        bar.set_length(size - head.first);
        loop {
            for (_, leaf) in (edge.size()..size).zip(&leaves) {
                let line = escape::json(leaf);
                append_line(&mut edge, line.as_bytes()).map_err(invalid_answers)?;
                text.extend([&line, "\n"]);
            }
            let written = self.put(out, &std::mem::take(&mut text));
            written.map_err(|error| self.unwritable(&error))?;
            bar.set_position(edge.size() - head.first);
            if edge.size() == size || leaves.is_empty() {
                signed.check_end(&edge).map_err(invalid_answers)?;
                return Ok(Some(signed));
            }
            let page = self.page(edge.size()).await?;
            if page.first != edge.size() {
                return Ok(None);
            }
            leaves = page.entries;
        }
    }

    /// Writes a page. If the archive is compressed, each page becomes a separate gzip member. A
    /// gzip file may have any number of members (RFC 1952, section 2.2).
    fn put(&self, mut out: &File, text: &str) -> io::Result<()> {
        if self
            .path
            .extension()
            .is_none_or(|extension| extension != "gz")
        {
            return out.write_all(text.as_bytes());
        }
        let mut member = GzEncoder::new(out, Compression::fast());
        member.write_all(text.as_bytes())?;
        member.try_finish()
    }

    async fn page(&self, first: u64) -> CliResult<v1::HistoryEntriesResponse> {
        let request = v1::HistoryEntriesRequest { first };
        Ok(self.client.history_entries(request).await?)
    }

    fn unwritable(&self, error: &io::Error) -> CliError {
        files::unwritable(CliError::local, "archive", self.path, error)
    }
}

fn invalid_answers(why: impl std::fmt::Display) -> CliError {
    let message = format!("the cluster's answers make no valid archive: {why}");
    CliError::local(
        message,
        "see `epochctl status`, and use an epochctl as new as the nodes",
    )
}

fn not_continued(error: &ArchiveError) -> CliError {
    let next_step = "the cluster's disks were probably rolled back: export without --after, and \
                     keep both archives as evidence";
    CliError::local(error, next_step)
}
