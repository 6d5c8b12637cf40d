//! The auditor's commands: `history export`, `history verify` and `history keys`.

mod export;
mod file;
mod verify;

use epochd_history::{NoteKey, origin};
use serde_json::json;

use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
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
