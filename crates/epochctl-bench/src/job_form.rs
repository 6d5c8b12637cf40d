//! The forms of a job on epochd. They differ in what protects the job's write.

/// What protects a job's write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobForm {
    /// [`Transaction`](Self::Transaction), with the packages and the guard of an earlier release.
    Baseline,
    /// The guard verifies the certificate, in a transaction of several statements.
    Transaction,
    /// The guard verifies the certificate, in the statement that writes.
    Statement,
    /// The write compares the epoch with the row's token column, as etcd's job does.
    TokenColumn,
}

impl JobForm {
    /// All forms, in the order in which they are measured.
    pub(crate) const ALL: [Self; 4] = [
        Self::Baseline,
        Self::Transaction,
        Self::Statement,
        Self::TokenColumn,
    ];

    /// The name of this form's case, given the language and the workers, as in "Rust, 1 worker".
    pub(crate) fn case(self, workers: &str) -> String {
        match self {
            Self::Baseline => format!("{workers}, baseline"),
            Self::Transaction => workers.to_owned(),
            Self::Statement => format!("{workers}, one statement"),
            Self::TokenColumn => format!("{workers}, token column"),
        }
    }

    pub(crate) fn about(self) -> &'static str {
        match self {
            Self::Baseline => "baseline, verified in a transaction",
            Self::Transaction => "verified in a transaction",
            Self::Statement => "verified in one statement",
            Self::TokenColumn => "token column",
        }
    }
}
