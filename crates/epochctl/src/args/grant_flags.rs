//! The flags of the commands that ask for a grant or a certificate.

use std::time::Duration;

use epoch_core::{Scope, ScopeSet};

use super::names::remark_if_slip;
use super::values::up_to_a_day;
use crate::exit::{CliError, CliResult};

/// How long `--wait` queues if it has no value: the longest wait that a cluster accepts.
const WAIT_WITHOUT_VALUE: &str = "24h";

/// The options that `acquire` and `run` share.
#[derive(Debug, clap::Args)]
pub(crate) struct AcquireFlags {
    /// Acquire any one of these scopes, up to 1,024, instead of a given scope.
    #[arg(long, num_args = 1.., value_name = "SCOPE")]
    any: Vec<Scope>,
    /// If the scope is held, queue for it, first come, first served. DURATION limits the wait: at most
    /// 24h, which is the default, or `forever`. If you omit DURATION, write --wait after the scope.
    /// Without this flag, the command fails at once.
    #[arg(long, value_parser = wait, value_name = "DURATION")]
    #[arg(num_args = 0..=1, default_missing_value = WAIT_WITHOUT_VALUE)]
    pub(crate) wait: Option<Duration>,
    /// How long the scope stays blocked after this grant expires: up to 24h.
    #[arg(long, value_parser = up_to_a_day, value_name = "DURATION")]
    pub(crate) lock_delay: Option<Duration>,
    /// Text to show with the grant, at most 1 KiB, such as the holder's address.
    #[arg(long, value_name = "TEXT")]
    pub(crate) metadata: Option<String>,
    #[command(flatten)]
    pub(crate) signed: SignaturesArg,
    /// The name of a resource that the certificate is meant for. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) audience: Vec<String>,
}

impl AcquireFlags {
    /// The set that `--any` gives, if any.
    pub(crate) fn any_of(&self) -> CliResult<Option<ScopeSet>> {
        if self.any.is_empty() {
            return Ok(None);
        }
        let set = ScopeSet::new(self.any.iter().cloned());
        let set = set.map_err(|error| CliError::usage(error, "correct the scopes after --any"))?;
        // A slip in a pattern would repeat in each of its names, so one note is enough.
        remark_if_slip("scope", set.first().as_str());
        Ok(Some(set))
    }
}

/// Parses a wait. `forever` is `Duration::MAX`, as in the client.
fn wait(text: &str) -> Result<Duration, String> {
    match text {
        "forever" => Ok(Duration::MAX),
        _ => up_to_a_day(text).map_err(|error| format!("{error}; for no limit, write `forever`")),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct SignaturesArg {
    /// How many nodes sign the certificate, each after checking the grant against its own state. If
    /// the resource demands several signatures, one stolen node key cannot forge a certificate.
    #[arg(long, value_name = "NUMBER", default_value = "1", hide_default_value = true, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(crate) signatures: u32,
}
