//! `history export`. It checks signatures and root, but not the log's rules: an archive that breaks
//! them is evidence.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use epoch_client::Client;
use epoch_history::{ARCHIVE_FORMAT, ArchiveError, Head, Note, SignedHead, append_line};
use epoch_proto::v1;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;

use super::file::{failed, open, text_of};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{progress_bar, remark};
use crate::{escape, files, termination};

/// How often to start, if pruning, a new bundle or a slow witness gets in the way.
const ATTEMPTS: u32 = 4;
/// Lets a follower apply the checkpoint's bundle.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// A new file, or `-` for stdout. An existing file is never overwritten. A name that ends in
    /// .gz gets gzip.
    file: PathBuf,
    /// Begin where this earlier archive ends. Only its first line is read.
    #[arg(long, value_name = "FILE")]
    after: Option<PathBuf>,
}

impl ExportArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        let earlier = self.after.as_deref().map(|path| {
            let head = text_of(open(path)?)
                .map_err(Into::into)
                .and_then(Head::read);
            CliResult::Ok((path, head.map_err(|error| failed(path, &error))?))
        });
        let (earlier, path) = (earlier.transpose()?, self.file.as_path());
        let export = Export {
            client: cli.client()?,
            path,
            earlier,
        };
        let unwritable = |error| export.unwritable(&error);
        if path == Path::new("-") || path == Path::new("/dev/stdout") {
            let stdout = io::stdout().as_fd().try_clone_to_owned();
            let head = export
                .write(&stdout.map_err(unwritable)?.into(), false)
                .await?;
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
    let (first, size) = (head.start.size(), head.note.checkpoint.size);
    format!("entries exported: {}, from number {first}", size - first)
}

struct Export<'a> {
    client: Client,
    path: &'a Path,
    earlier: Option<(&'a Path, Head)>,
}

/// A head, and the first page of entries.
struct Start {
    head: Head,
    signed: SignedHead,
    entries: Vec<String>,
}

impl Export<'_> {
    async fn write(&self, mut out: &File, can_rewind: bool) -> CliResult<SignedHead> {
        for attempt in 1..=ATTEMPTS {
            let Some(start) = self.start(attempt == ATTEMPTS).await? else {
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

    /// `None` if another attempt may do better.
    async fn start(&self, is_last: bool) -> CliResult<Option<Start>> {
        let request = v1::HistoryCheckpointRequest {};
        let mut reply = self.client.history_checkpoint(request).await?;
        let checkpoint_of = |text: &str| Note::parse(text).map(|it| it.checkpoint);
        let end = checkpoint_of(&reply.checkpoint).ok_or_else(|| wrong("it has no checkpoint"))?;
        let witnesses = reply.witnessed.len();
        reply
            .witnessed
            .retain(|it| checkpoint_of(it).as_ref() == Some(&end));
        let lacks_witness = reply.witnessed.len() < witnesses;
        let mut chain = SuppliedChain::fetch(&self.client, 0).await?;
        chain
            .bundles
            .retain(|it| it.bundle().rank().sequence <= reply.bundle_sequence);
        if chain.newest() != reply.bundle_sequence || (lacks_witness && !is_last) {
            return Ok(None);
        }
        if lacks_witness {
            remark("a witness has not cosigned this checkpoint; see `epochctl status`");
        }
        let (pin, mut continued) = (chain.own_pin()?, None);
        if let Some((path, head)) = &self.earlier {
            let earlier = head.verify(&pin).map_err(|error| failed(path, &error))?;
            continued = Some(earlier.note.checkpoint).filter(|it| it.origin == end.origin);
            if continued.is_none() {
                remark("a restore has begun a new log, so this archive starts from its beginning");
            }
        }
        let (size, before) = (end.size, continued.as_ref().map_or(0, |it| it.size));
        if size < before {
            return Err(not_continued(&ArchiveError::Shortened { size, before }));
        }
        let v1::HistoryEntriesResponse {
            first,
            edge,
            entries,
        } = self.page(before).await?;
        if first > size {
            return Ok(None);
        }
        let head = Head {
            format: ARCHIVE_FORMAT.to_owned(),
            origin: end.origin,
            first,
            edge,
            bundles: chain.bundles.iter().map(|it| it.to_text()).collect(),
            checkpoint: reply.checkpoint,
            witnessed: reply.witnessed,
        };
        let signed = head.verify(&pin).map_err(wrong)?;
        if first > before && self.earlier.is_some() {
            let lost = first - before;
            remark(format!(
                "{lost} entries since the earlier archive are pruned; export more often"
            ));
        } else if first > before {
            remark(format!(
                "the first {first} entries are left out: the node has pruned them, or has a gap after them"
            ));
        } else if continued.is_some_and(|it| it.root != signed.start.root()) {
            return Err(not_continued(&ArchiveError::Forked(before)));
        }
        Ok(Some(Start {
            head,
            signed,
            entries,
        }))
    }

    /// `None` if pruning overtakes it.
    async fn copy(&self, start: Start, out: &File) -> CliResult<Option<SignedHead>> {
        let Start {
            head,
            signed,
            mut entries,
        } = start;
        let (mut edge, size) = (signed.start.clone(), signed.note.checkpoint.size);
        let mut text = escape::json(&serde_json::to_string(&head).map_err(wrong)?) + "\n";
        let bar = progress_bar("{wide_bar} {pos}/{len} entries {eta}");
        bar.set_length(size - head.first);
        loop {
            for (_, entry) in (edge.size()..size).zip(&entries) {
                let line = escape::json(entry);
                append_line(&mut edge, line.as_bytes()).map_err(wrong)?;
                text.extend([&line, "\n"]);
            }
            let written = self.put(out, &std::mem::take(&mut text));
            written.map_err(|error| self.unwritable(&error))?;
            bar.set_position(edge.size() - head.first);
            if edge.size() == size || entries.is_empty() {
                signed.check_end(&edge).map_err(wrong)?;
                return Ok(Some(signed));
            }
            let page = self.page(edge.size()).await?;
            if page.first != edge.size() {
                return Ok(None);
            }
            entries = page.entries;
        }
    }

    /// A gzip file may have any number of members (RFC 1952, section 2.2).
    fn put(&self, mut out: &File, text: &str) -> io::Result<()> {
        if self.path.extension().is_none_or(|it| it != "gz") {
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

fn wrong(why: impl std::fmt::Display) -> CliError {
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
