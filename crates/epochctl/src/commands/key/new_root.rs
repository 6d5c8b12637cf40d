//! `key new-root`: makes the root key that will replace a chain's, offline.

use std::path::PathBuf;

use epoch_core::{Pin, Pins, RootKey};
use epochd_enrolment::secrets::random;
use serde_json::json;

use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::files;

#[derive(Debug, clap::Args)]
pub(crate) struct NewRootArgs {
    /// The chain, as `key bundle` printed it: a file, or `-` for stdin.
    chain: String,
    /// The pin of the key that is to be replaced, as the resources have it.
    #[arg(long)]
    pin: Pin,
    /// The new key's file, which must not exist. Keep it off the nodes.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

impl NewRootArgs {
    pub(super) fn run(self, cli: &Globals) -> CliResult {
        let chain = SuppliedChain::read(&self.chain)?;
        let old = Pins::from(self.pin);
        let incarnation = chain.newest_under(&old)?.terms().incarnation;
        let secret = random().map_err(not_made)?;
        let root = RootKey::from_seed(old.cluster(), incarnation, &secret).map_err(not_made)?;
        let pins = old.followed_by(root.pin()).map_err(not_made)?.to_string();
        files::create_secret(&self.out, "root key", &root.to_json().map_err(not_made)?)?;
        let json = json!({ "pin": root.pin().to_string(), "pins": pins });
        cli.printer.result(&json, || &pins)
    }
}

fn not_made(error: impl std::error::Error) -> CliError {
    CliError::local(format!("no key was made: {error}"), "try again")
}
