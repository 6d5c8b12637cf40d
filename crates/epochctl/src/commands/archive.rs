//! The auditor's commands: `history export`, `history verify` and `history keys`.

mod export;
mod verify;

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd as _;
use std::path::Path;

use epoch_history::{ArchiveError, NoteKey, origin};
use flate2::bufread::MultiGzDecoder;
use serde_json::json;

use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::files;
use crate::output::aligned;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Write an archive of the history, signed by a majority of the nodes. Needs `read` on all scopes.
    Export(export::ExportArgs),
    /// Check archives offline: signatures, consistency, rising epochs and one holder at a time.
    Verify(Box<verify::VerifyArgs>),
    /// Print the log's origin and the nodes' verifier keys, for a witness.
    Keys,
}

impl ArchiveCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::Export(args) => Box::pin(args.run(cli)).await,
            Self::Verify(args) => args.run(cli),
            Self::Keys => keys(cli).await,
        }
    }
}

async fn keys(cli: &Globals) -> CliResult {
    let chain = SuppliedChain::fetch(&cli.client()?, 0).await?;
    let none = || CliError::unavailable("the cluster has no trust bundle yet", "try again");
    let bundle = chain.bundles.last().ok_or_else(none)?.bundle();
    let origin = origin(bundle.terms().cluster, bundle.terms().incarnation);
    let mut rows = vec![["origin".to_owned(), origin.clone()]];
    let mut keys = Vec::new();
    for signer in bundle.keys() {
        let key = NoteKey::of_node(&origin, &signer.key).to_string();
        keys.push(json!({"node": signer.node, "kid": signer.key.id().to_string(), "key": key}));
        rows.push([format!("node {}", signer.node), key]);
    }
    let json = json!({"origin": origin, "keys": keys});
    cli.printer.result(&json, || aligned(rows))
}

/// Opens an archive, or stdin for `-`.
fn open(path: &Path) -> CliResult<File> {
    let opened = match path == Path::new("-") {
        true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        false => File::open(path),
    };
    opened.map_err(|error| files::unreadable("archive", path.display(), &error))
}

/// An archive's text, whether or not gzip has compressed it.
fn text_of(file: File) -> io::Result<Box<dyn BufRead>> {
    // The first byte of its magic, which no JSON text begins with.
    const GZIP: u8 = 0x1f;
    let mut file = BufReader::new(file);
    Ok(match file.fill_buf()?.first() {
        Some(&GZIP) => Box::new(BufReader::new(MultiGzDecoder::new(file))),
        _ => Box::new(file),
    })
}

fn failed(path: &Path, error: &ArchiveError) -> CliError {
    use ArchiveError as E;
    let next_step = match error {
        E::Unreadable(error) => return files::unreadable("archive", path.display(), error),
        E::Head(_) | E::Line { .. } => {
            "give each archive by itself, as `epochctl history export` wrote it"
        }
        E::Format(_) => "use a newer epochctl",
        E::Shortened { .. } | E::OtherChain(_) => {
            "give the archives oldest first. If you did, keep them as evidence of a rollback or forgery"
        }
        E::Forked(_) | E::OtherBackup(_) => {
            "keep the archives as evidence: the cluster's disks were rolled back, or keys were stolen"
        }
        E::Hole { .. } | E::Unrelated => {
            "add the missing archive, or verify the archives before this one separately"
        }
        E::TwoHolders { .. } => {
            "stop the old nodes, check what both holders wrote, and keep the archives as evidence. \
             If a grant ended in time, add the archive that has its end"
        }
        E::UnendedRival { .. } => {
            "stop the old nodes, and check what both holders wrote, or add the archive that has that \
             end. If the old nodes stopped before the new ones started, verify each log separately"
        }
        E::Rule { .. } => "keep it as evidence, and report it",
        _ => "do not rely on it",
    };
    CliError::local(format!("{}: {error}", path.display()), next_step)
}
