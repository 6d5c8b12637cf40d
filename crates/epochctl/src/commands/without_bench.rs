//! `bench` in a build without the feature of that name: it only says how to get the real command.

use std::ffi::OsString;

use crate::args::Globals;
use crate::exit::{CliError, CliResult};

#[derive(Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// Ignored, because this build of epochctl has no bench.
    #[arg(allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl BenchArgs {
    pub(crate) async fn run(self, _: &Globals) -> CliResult {
        Err(CliError::usage(
            "this epochctl was built without the bench, as scripts/demo builds it",
            "run scripts/bench, which builds optimised programs and measures them",
        ))
    }
}
