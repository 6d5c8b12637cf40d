//! The errors of a drill's setup. Later failures are in its recording.

use epoch_core::Scope;

/// Why a drill did not begin. No fault has been injected.
#[derive(Debug)]
pub enum NotRun {
    /// The drill lacks a program or a setting, or does not fit the target. Other drills may still
    /// run.
    Unfit(String),
    /// A node of the running cluster is not up.
    Unhealthy(String),
    /// Another drill runs on the cluster.
    Busy(String),
    /// A drill ended during a restart, and this scope is still in its lock delay.
    Abandoned(Scope),
    /// The running cluster refused a call, or did not answer.
    Call(epoch_client::Error),
    /// Anything else.
    Failed(anyhow::Error),
}

impl From<epoch_client::Error> for NotRun {
    fn from(error: epoch_client::Error) -> Self {
        Self::Call(error)
    }
}

impl From<anyhow::Error> for NotRun {
    fn from(error: anyhow::Error) -> Self {
        error.downcast().map_or_else(Self::Failed, Self::Call)
    }
}
