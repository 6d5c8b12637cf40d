//! `held`: whether a command under `run` still holds its scope.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;

use crate::args::Globals;
use crate::exit::{CliError, CliResult, SUPERSEDED};
use crate::supervisor::{LeaseDeadline, is_abandoned};
use crate::times;

/// In a command under `run`, check whether it still holds its scope.
///
/// Prints `held` and exits with 0, or prints `lost` and exits with 4. `held` reads a file that `run`
/// writes, so it needs no network and no session. It also prints `lost` if `run` was killed, or was
/// stopped or cut off from the cluster until the lease ended.
#[derive(Debug, clap::Args)]
pub(crate) struct HeldArgs {
    /// The file in which `run` records when the lease ends. `run` sets the variable for its command.
    #[arg(long, env = "EPOCH_LEASE_FILE", value_name = "FILE")]
    lease_file: Option<PathBuf>,
}

impl HeldArgs {
    pub(crate) fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        let Some(file) = &self.lease_file else {
            return Err(CliError::usage(
                "EPOCH_LEASE_FILE is not set: this is not a command under `epochctl run`",
                "call it in the command that `epochctl run` starts, with the environment it was given",
            ));
        };
        let deadline = LeaseDeadline::read(file).map_err(|error| {
            let message = format!("cannot read the lease from {}: {error}", file.display());
            CliError::local(message, "treat the scope as lost")
        })?;
        let left = match is_abandoned(file) {
            true => Duration::ZERO,
            false => deadline.left(),
        };
        let held = !left.is_zero();
        let json = json!({ "held": held, "left": times::human(left) });
        let (text, code) = if held {
            ("held", 0)
        } else {
            ("lost", SUPERSEDED)
        };
        cli.printer.result(&json, || text)?;
        Ok(ExitCode::from(code))
    }
}
