//! The SQLite guard's stored format: its tables, its statements and its default bounds.
//!
//! This module links no SQLite. The Python package runs the same statements on its caller's
//! connection, so that Rust and Python writers can share one file.

pub(crate) mod values;

pub use values::{ValueError, age_ms, check_prefix};

/// The version of [`TABLES`].
pub const VERSION: i64 = 1;

/// How long intents are replayed by default: 7 days, in milliseconds.
pub const INTENT_AGE_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// Longest stored outcome by default, in bytes.
pub const OUTCOME_BYTES_MAX: usize = 64 * 1024;
/// How many refusals are kept by default.
pub const REFUSALS_MAX: u64 = 10_000;

/// A row of the table of refusals. Holder, incarnation and epoch are set only if the certificate verified.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "ledger", derive(serde::Serialize))]
pub struct RefusalRecord {
    /// When the refusal was recorded, in milliseconds since 1970, by the caller's clock.
    pub at_ms: u64,
    /// `write` or `barrier`.
    pub operation: String,
    /// The resource's scope.
    pub scope: String,
    /// The name of the stable reason, such as `EPOCH_SUPERSEDED`.
    pub reason: String,
    /// A message for people.
    pub message: String,
    /// The certificate's holder.
    pub holder: Option<String>,
    /// The certificate's incarnation.
    pub incarnation: Option<String>,
    /// The certificate's epoch.
    pub epoch: Option<u64>,
    /// The intent id of a write.
    pub intent: Option<String>,
}

macro_rules! statements {
    ($($name:ident = $sql:expr;)*) => {
        $(#[doc = concat!("```sql\n", $sql, "\n```")]
        pub const $name: &str = $sql;)*

        /// Every statement, by the name of its constant.
        pub const STATEMENTS: &[(&str, &str)] = &[$((stringify!($name), $name),)*];
    };
}

statements! {
    TABLES = include_str!("../sql/sqlite/tables.sql");

    IS_INSTALLED = "SELECT 1 FROM main.sqlite_schema WHERE type = 'table' AND name = 'epoch_meta'";

    RETENTION = include_str!("../sql/sqlite/retention.sql");

    HAS_RETENTION = "SELECT 1 FROM main.sqlite_schema WHERE name = 'epoch_sweep_intents'";

    SAFEGUARDS = include_str!("../sql/sqlite/safeguards.sql");

    HAS_SAFEGUARDS = "SELECT 1 FROM main.sqlite_schema WHERE name = 'epoch_fence_ahead_stays'";

    FORGETTING = concat!(
        include_str!("../sql/sqlite/calls.sql"),
        include_str!("../sql/sqlite/forgetting.sql"),
    );

    HAS_FORGETTING = "SELECT 1 FROM main.sqlite_schema WHERE name = 'epoch_sweep_scopes'";

    READ_VERSION = "SELECT version FROM main.epoch_meta WHERE only = 1";

    // Every writer runs this statement, so that the table also comes back after an older backup was
    // restored into the open file. Programs of version 0.2.0 ignore the table.
    CLUSTER = "CREATE TABLE IF NOT EXISTS main.epoch_cluster (
        only INTEGER PRIMARY KEY CHECK (only = 1), cluster TEXT NOT NULL) STRICT";

    HAS_CLUSTER = "SELECT 1 FROM main.sqlite_schema WHERE name = 'epoch_cluster'";

    READ_CLUSTER = "SELECT cluster FROM main.epoch_cluster";

    SET_CLUSTER = "REPLACE INTO main.epoch_cluster (only, cluster) VALUES (1, :cluster)";

    // An incarnation belongs to one cluster, so a file whose fences and floors all have the
    // certificate's is that cluster's. Any other incarnation may be a restore's or an intruder's.
    ADOPT_CLUSTER = "INSERT INTO main.epoch_cluster (only, cluster) SELECT 1, :cluster
        WHERE NOT EXISTS (SELECT 1 FROM main.epoch_fence WHERE incarnation <> :incarnation)
        AND NOT EXISTS (
            SELECT 1 FROM main.epoch_prefix WHERE floor_incarnation NOT IN ('', :incarnation))";

    READ_FENCE = "SELECT incarnation, epoch, log_group, log_term, log_leader, log_index, log_offset,
        holder, grant_hash, revision FROM main.epoch_fence WHERE scope = :scope";

    RAISE_FENCE = "INSERT INTO main.epoch_fence (scope, incarnation, epoch, log_group, log_term,
            log_leader, log_index, log_offset, holder, grant_hash, raised_at_ms)
        VALUES (:scope, :incarnation, :epoch, :group, :term, :leader, :index, :offset, :holder,
            :grant, :now)
        ON CONFLICT (scope) DO UPDATE SET incarnation = :incarnation, epoch = :epoch,
            log_group = :group, log_term = :term, log_leader = :leader, log_index = :index,
            log_offset = :offset, holder = :holder, grant_hash = :grant, raised_at_ms = :now";

    NOTE_WRITE = "UPDATE main.epoch_fence SET revision = :revision WHERE scope = :scope";

    READ_INTENT = "SELECT payload, outcome, revision FROM main.epoch_intent
        WHERE scope = :scope AND intent = :intent
        AND recorded_at_ms > :now - (SELECT intent_age_ms FROM main.epoch_retention)";

    // If the intent already has a row, that row has expired and has not been swept yet, so it is
    // replaced.
    RECORD_INTENT = "INSERT INTO main.epoch_intent
        (scope, intent, payload, outcome, revision, epoch, recorded_at_ms)
        VALUES (:scope, :intent, :payload, :outcome, :revision, :epoch, :now)
        ON CONFLICT (scope, intent) DO UPDATE SET payload = :payload, outcome = :outcome,
            revision = :revision, epoch = :epoch, recorded_at_ms = :now";

    // Expires at most as many intents as the next sweep deletes.
    EXPIRE_EXCESS = "UPDATE main.epoch_intent
        SET recorded_at_ms = -(SELECT intent_age_ms FROM main.epoch_retention) WHERE rowid IN (
            SELECT rowid FROM main.epoch_intent WHERE scope = :scope ORDER BY revision LIMIT (
                SELECT min(max(intents - :kept, 0), 64) FROM main.epoch_fence WHERE scope = :scope
            )
        )";

    // Expires the intent that is about to be looked up, and at most as many others as the next
    // sweep deletes.
    EXPIRE_EARLY = "UPDATE main.epoch_intent
        SET recorded_at_ms = -(SELECT intent_age_ms FROM main.epoch_retention) WHERE rowid IN (
            SELECT rowid FROM main.epoch_intent WHERE scope = :scope AND intent = :intent
            UNION ALL SELECT * FROM (
                SELECT rowid FROM main.epoch_intent WHERE scope = :scope ORDER BY revision LIMIT 64
            )
        ) AND +recorded_at_ms <= :cutoff
        AND (SELECT chosen_intent_age_ms FROM main.epoch_retention) IS NULL";

    // This update fires the triggers that do the sweeping.
    SWEEP = "UPDATE main.epoch_retention SET swept_at_ms = :now";

    // The trigger `epoch_fence_is_above_floor` enforces the floor. Running this query first lets
    // the guard return a proper refusal instead of the trigger's error.
    IS_FORGOTTEN = "SELECT 1 FROM main.epoch_prefix WHERE substr(:scope, 1, length(prefix)) = prefix
        AND (:incarnation, :epoch) <= (floor_incarnation, floor_epoch)
        AND NOT EXISTS (SELECT 1 FROM main.epoch_fence WHERE scope = :scope)";

    READ_INTENT_AGE = "SELECT intent_age_ms FROM main.epoch_retention";

    SET_INTENT_AGE = "UPDATE main.epoch_retention SET chosen_intent_age_ms = :age";

    DEMAND_INTENT_AGE = "UPDATE main.epoch_retention SET chosen_intent_age_ms = :age
        WHERE intent_age_ms < :age";

    ADD_PREFIX = "INSERT INTO main.epoch_prefix (prefix) SELECT :prefix
        WHERE NOT EXISTS (SELECT 1 FROM main.epoch_prefix WHERE prefix = :prefix)";

    SET_RULE = "UPDATE main.epoch_prefix SET after_ms = :after WHERE prefix = :prefix";

    FIND_COVERING_RULE = "SELECT prefix FROM main.epoch_prefix
        WHERE after_ms IS NOT NULL AND substr(:prefix, 1, length(prefix)) = prefix
        ORDER BY prefix DESC LIMIT 1";

    FIND_EARLY_RULE = "SELECT prefix, after_ms, intent_age_ms
        FROM main.epoch_prefix, main.epoch_retention
        WHERE after_ms < intent_age_ms AND prefix = coalesce(:prefix, prefix)";

    // Returns one prefix per call, because Python's drivers fetch one row at a time.
    NEXT_PREFIX = "SELECT prefix, after_ms, floor_incarnation, floor_epoch FROM main.epoch_prefix
        WHERE prefix > :prefix ORDER BY prefix LIMIT 1";

    RECORD_REFUSAL = "INSERT INTO main.epoch_refusal
        (at_ms, operation, scope, reason, message, holder, incarnation, epoch, intent)
        VALUES (:at, :operation, :scope, :reason, :message, :holder, :incarnation, :epoch, :intent)";

    // Refusals are numbered without gaps, so the limit can be applied without counting them.
    PRUNE_REFUSALS = "DELETE FROM main.epoch_refusal
        WHERE number <= (SELECT max(number) FROM main.epoch_refusal) - :kept";

    // Returns the table's name as it was created, which may differ in case from the name that the
    // caller gave. Also returns an unused suffix for the names of the table's triggers. The suffix
    // is needed because a renamed table keeps its triggers and their names, and PROTECT does not
    // create a trigger whose name is taken.
    FIND_TABLE = r"SELECT name, (
            WITH RECURSIVE tried (suffix) AS (
                SELECT found.name UNION ALL SELECT suffix || '_' FROM tried WHERE EXISTS (
                    SELECT 1 FROM main.sqlite_schema AS other
                    WHERE other.type = 'trigger' AND other.tbl_name <> found.name COLLATE NOCASE
                    AND other.name COLLATE NOCASE IN ('epoch_protect_insert_' || suffix,
                        'epoch_protect_update_' || suffix, 'epoch_protect_delete_' || suffix))
            ) SELECT max(suffix) FROM tried
        ) FROM main.sqlite_schema AS found
        WHERE type = 'table' AND lower(name) = lower(:name)
        AND name NOT LIKE 'sqlite\_%' ESCAPE '\' AND name NOT LIKE 'epoch\_%' ESCAPE '\'
        AND sql NOT LIKE 'CREATE VIRTUAL%'";

    // A template. The trigger's name is `epoch_protect_<change in lower case>_<suffix>`.
    PROTECT = "CREATE TRIGGER IF NOT EXISTS main.{trigger} BEFORE {change} ON {table}
        WHEN NOT EXISTS (SELECT 1 FROM epoch_admission)
        BEGIN
            SELECT RAISE(ABORT, 'epoch guard: this table changes only in a guarded write');
        END";

    RECORD_PROTECTED = "INSERT OR IGNORE INTO main.epoch_protected (name) VALUES (:name)";

    OPEN_TABLES = "INSERT INTO main.epoch_admission (only, scope) VALUES (1, :scope)";

    CLOSE_TABLES = "DELETE FROM main.epoch_admission";
}
