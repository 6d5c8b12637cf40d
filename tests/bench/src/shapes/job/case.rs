//! What one measurement of the job runs.

use std::time::Duration;

use crate::packages::Language;

/// The packages' default TTL. The rivals' leases get the same TTL.
pub(super) const TTL: Duration = Duration::from_secs(10);
/// How often a worker renews its lease in etcd. etcd's own client renews at a third of the TTL.
pub(super) const RENEW_EVERY: Duration = Duration::from_secs(TTL.as_secs() / 3);

pub(super) struct Case {
    /// `None` means Rust.
    pub(super) language: Option<Language>,
    pub(super) workers: usize,
    /// The form of epochd's job. A rival has only one job, and ignores this.
    pub(super) form: JobForm,
    /// The case's name in the report, and the body of each row that its jobs write.
    pub(super) name: String,
}

/// What protects the write of a job on epochd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobForm {
    /// The guard verifies the certificate, in a transaction of several statements.
    Transaction,
    /// The guard verifies the certificate, in the statement that writes.
    Statement,
    /// The write compares the epoch with the row's token column, as etcd's job does.
    TokenColumn,
}

impl JobForm {
    /// All forms, in the order in which they are measured.
    pub(super) const ALL: [Self; 3] = [Self::Transaction, Self::Statement, Self::TokenColumn];

    /// The name of this form's case, given the language and the workers, as in "Rust, 1 worker".
    pub(super) fn case(self, workers: &str) -> String {
        match self {
            Self::Transaction => format!("{workers}, transaction"),
            Self::Statement => format!("{workers}, one statement"),
            Self::TokenColumn => format!("{workers}, token column"),
        }
    }
}
