//! The table of rules: what each format has added to the state machine.
//!
//! Invariant: a rule never moves to another format, and the code for a state without the rule
//! stays. A node replays its log from the format at which the log was written, and must reach the
//! state that the first apply reached.
//!
//! This is the only file that says which format has which rule. A command's effect asks
//! [`State::follows`](crate::State::follows). The `format` method of a row or command returns the
//! [`since`](Rule::since) of the latest rule that its value uses.

use crate::Format;

/// A behaviour or a stored part that the first format lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The format that added the rule. Every later format has it too.
    pub since: Format,
}

impl Rule {
    /// The limit on grants is [doubled](crate::grants_max).
    pub const MORE_GRANTS: Self = Self::added_in(Format::SECOND);

    /// The state has a [history](crate::State::history) of grants. Commands name the causes that
    /// only the history shows: a stall, and a grant that nobody claimed.
    pub const HISTORY: Self = Self::added_in(Format::THIRD);
    /// [Identity rules](crate::IdentityRule) and their issuers' keys are stored.
    pub const IDENTITY_RULES: Self = Self::added_in(Format::THIRD);
    /// A permission can give [`Verb::Metrics`](crate::Verb::Metrics).
    pub const METRICS_VERB: Self = Self::added_in(Format::THIRD);

    /// One log entry ends only a bounded number of grants and waits, and
    /// [`Sweep`](crate::commands::Sweep) ends the rest.
    pub const BOUNDED_ENDS: Self = Self::added_in(Format::FOURTH);
    /// A batch removes as many more obsolete rows as its own commands can make obsolete.
    pub const PACED_FORGETTING: Self = Self::added_in(Format::FOURTH);
    /// Lock delays count against their principal's limit.
    pub const DELAY_OWNERS: Self = Self::added_in(Format::FOURTH);
    /// Tenants have their own share of the audit log.
    pub const TENANT_AUDIT: Self = Self::added_in(Format::FOURTH);
    /// A record has an owner, and each owner has a limit. The cluster's limit is
    /// [doubled](crate::record_bytes_max).
    pub const RECORD_OWNERS: Self = Self::added_in(Format::FOURTH);
    /// A record can have a lifetime, and each intent has one. Without this rule, intents last until
    /// [`INTENT_KEPT_MS`](crate::INTENT_KEPT_MS) after their record's deletion.
    pub const RECORD_LIFETIMES: Self = Self::added_in(Format::FOURTH);
    /// A session can belong to [an attempt of a task](crate::AttemptTerms).
    pub const TASKS: Self = Self::added_in(Format::FOURTH);
    /// A session can be [opened with its first grant](crate::commands::OpenAndAcquire).
    pub const OPEN_AND_ACQUIRE: Self = Self::added_in(Format::FOURTH);

    /// Request ids order a grant's [record writes](crate::commands::WriteRecord).
    pub const ORDERED_WRITES: Self = Self::added_in(Format::FIFTH);
    /// If a record's lifetime ends while its scope is held, a reissue of that grant keeps the
    /// record too.
    pub const REISSUE_KEEPS_RECORD: Self = Self::added_in(Format::FIFTH);
    /// Each principal has [a limit on its retried tasks](crate::State::task_limit). The cluster's
    /// limit is [doubled](crate::tasks_max).
    pub const TASK_LIMITS: Self = Self::added_in(Format::FIFTH);
    /// A [bundle](crate::commands::PutBundle) can replace the root key.
    pub const NEW_ROOT_KEY: Self = Self::added_in(Format::FIFTH);

    /// A run's steps [resume](crate::commands::Resume) its grant under new epochs.
    pub const STEPS: Self = Self::added_in(Format::SIXTH);
    /// A record keeps each named intent for its whole lifetime, however many writes follow.
    pub const LASTING_INTENTS: Self = Self::added_in(Format::SIXTH);
    /// An acquire can ask for [any one of a set](crate::Wanted) of scopes.
    pub const SETS: Self = Self::added_in(Format::SIXTH);
    /// A wait has the time at which it began.
    pub const WAIT_TIMES: Self = Self::added_in(Format::SIXTH);
    /// An attempt can have [no retention](crate::TaskRetention::NONE).
    pub const FORGOTTEN_ATTEMPTS: Self = Self::added_in(Format::SIXTH);

    const fn added_in(since: Format) -> Self {
        Self { since }
    }

    /// Whether `format` has this rule.
    #[must_use]
    pub fn holds_at(self, format: Format) -> bool {
        format >= self.since
    }

    /// The lowest format that can store a value, which `uses` this rule or not.
    pub(crate) fn format_if(self, uses: bool) -> Format {
        self.since.if_used(uses)
    }
}
