//! The SQLite guard's stored format: its tables, its statements and its default bounds.
//!
//! It links no SQLite. The Python package runs the same statements on its caller's connection, so
//! that Rust and Python writers can share one file.

/// The version of [`TABLES`].
pub const VERSION: i64 = 1;

/// How long intents are kept by default: 7 days, in milliseconds.
pub const INTENT_AGE_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// How many intents are kept per scope by default.
pub const INTENTS_PER_SCOPE_MAX: u64 = 10_000;
/// Longest stored outcome by default, in bytes.
pub const OUTCOME_BYTES_MAX: usize = 64 * 1024;
/// How many refusals are kept by default.
pub const REFUSALS_MAX: u64 = 10_000;
/// Most intents that one write deletes. A write adds at most one, so a backlog shrinks without
/// slowing any write.
pub const PRUNED_PER_WRITE_MAX: u64 = 64;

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

    READ_VERSION = "SELECT version FROM main.epoch_meta WHERE only = 1";

    READ_FENCE = "SELECT incarnation, epoch, log_group, log_term, log_leader, log_index, log_offset,
        holder, grant_hash, revision, intents FROM main.epoch_fence WHERE scope = :scope";

    RAISE_FENCE = "INSERT INTO main.epoch_fence (scope, incarnation, epoch, log_group, log_term,
            log_leader, log_index, log_offset, holder, grant_hash, raised_at_ms)
        VALUES (:scope, :incarnation, :epoch, :group, :term, :leader, :index, :offset, :holder,
            :grant, :now)
        ON CONFLICT (scope) DO UPDATE SET incarnation = :incarnation, epoch = :epoch,
            log_group = :group, log_term = :term, log_leader = :leader, log_index = :index,
            log_offset = :offset, holder = :holder, grant_hash = :grant, raised_at_ms = :now";

    NOTE_WRITE = "UPDATE main.epoch_fence SET revision = :revision, intents = :intents
        WHERE scope = :scope";

    READ_INTENT = "SELECT payload, outcome, revision FROM main.epoch_intent
        WHERE scope = :scope AND intent = :intent";

    RECORD_INTENT = "INSERT INTO main.epoch_intent
        (scope, intent, payload, outcome, revision, epoch, recorded_at_ms)
        VALUES (:scope, :intent, :payload, :outcome, :revision, :epoch, :now)";

    PRUNE_INTENTS = "DELETE FROM main.epoch_intent WHERE rowid IN (
        SELECT place FROM (
            SELECT rowid AS place, recorded_at_ms, row_number() OVER (ORDER BY revision) AS rank
            FROM (
                SELECT rowid, revision, recorded_at_ms FROM main.epoch_intent
                WHERE scope = :scope ORDER BY revision LIMIT :limit
            )
        ) WHERE rank <= :excess OR recorded_at_ms < :cutoff
    )";

    RECORD_REFUSAL = "INSERT INTO main.epoch_refusal
        (at_ms, operation, scope, reason, message, holder, incarnation, epoch, intent)
        VALUES (:at, :operation, :scope, :reason, :message, :holder, :incarnation, :epoch, :intent)";

    // Numbers have no gaps, so the bound needs no count.
    PRUNE_REFUSALS = "DELETE FROM main.epoch_refusal
        WHERE number <= (SELECT max(number) FROM main.epoch_refusal) - :kept";

    // The name as it was created: the caller's may differ in case. Then the suffix of its triggers'
    // names. A renamed table keeps its triggers, and PROTECT would skip a name that they have taken.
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

    OPEN_TABLES = "INSERT INTO main.epoch_admission (only, scope) VALUES (1, :scope)";

    CLOSE_TABLES = "DELETE FROM main.epoch_admission";
}
