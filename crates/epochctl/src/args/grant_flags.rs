//! The flags of the commands that ask for a grant or a certificate.

use std::time::Duration;

use super::values::up_to_a_day;

/// How long `--wait` queues if it has no value: the longest wait that a cluster accepts.
const WAIT_WITHOUT_VALUE: &str = "24h";

/// The options that `acquire` and `run` share.
#[derive(Debug, clap::Args)]
pub(crate) struct AcquireFlags {
    /// If the scope is held, queue for it, first come, first served. DURATION limits the wait; its
    /// default and maximum is 24h. If you omit DURATION, write --wait after the scope. Without this
    /// flag, the command fails at once.
    #[arg(long, value_parser = up_to_a_day, value_name = "DURATION")]
    #[arg(num_args = 0..=1, default_missing_value = WAIT_WITHOUT_VALUE)]
    pub(crate) wait: Option<Duration>,
    /// How long the scope stays blocked after this grant expires: up to 24h.
    #[arg(long, value_parser = up_to_a_day, value_name = "DURATION")]
    pub(crate) lock_delay: Option<Duration>,
    /// Text to show with the grant, at most 1 KiB.
    #[arg(long, default_value_t, hide_default_value = true, value_name = "TEXT")]
    pub(crate) metadata: String,
    #[command(flatten)]
    pub(crate) signed: SignaturesArg,
    /// The name of a resource that the certificate is meant for. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) audience: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SignaturesArg {
    /// How many nodes sign the certificate, each after checking the grant against its own state. If
    /// the resource demands several signatures, one stolen node key cannot forge a certificate.
    #[arg(long, value_name = "NUMBER", default_value = "1", hide_default_value = true, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub(crate) signatures: u32,
}
