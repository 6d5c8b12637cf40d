//! The guard's SQL, as numbered steps, and the schema that it is installed in.
//!
//! Read and change the guard in `sql/postgres-source/`. `scripts/guard-step` makes the next step from
//! that, and enters it here.

use std::fmt;
use std::str::FromStr;

/// The schema's name in the SQL files. They use this word for nothing else.
const DEFAULT_SCHEMA: &str = "epoch_guard";
/// The longest schema name. PostgreSQL truncates longer names.
const NAME_BYTES_MAX: usize = 63;

/// The last step.
pub const VERSION: i32 = 22;
/// The schema version (migration step) that writers need. They pass it to the SQL function
/// `require_version`.
pub(super) const WRITERS_VERSION: i32 = 6;

/// A statement from the first migration step. It fills two columns by calling functions that
/// managed services forbid. From step 8 on, the guard works without those columns, but step 1 has
/// to succeed first. So step 1 is sent with this statement wrapped in an error handler.
const FIRST_CONFIG: &str = "INSERT INTO epoch_guard.config DEFAULT VALUES;";
const FIRST_CONFIG_ANYWHERE: &str = "DO $$
BEGIN
    INSERT INTO epoch_guard.config DEFAULT VALUES;
EXCEPTION WHEN OTHERS THEN
    -- A managed service refuses pg_control_system() or pg_current_wal_lsn().
    INSERT INTO epoch_guard.config (database_id, timeline) VALUES (0, '');
END $$;";

macro_rules! steps {
    ($($version:literal $name:literal,)*) => {
        &[$(Step {
            version: $version,
            name: $name,
            file: include_str!(concat!("../../sql/postgres/", $name)),
        },)*]
    };
}

/// Every step, in order. A released step never changes: a change is a new step.
pub const STEPS: &[Step] = steps![
    1 "001_tables.sql",
    2 "002_ed25519.sql",
    3 "003_trust.sql",
    4 "004_admit.sql",
    5 "005_protect.sql",
    6 "006_operate.sql",
    7 "007_privileges.sql",
    8 "008_challenge.sql",
    9 "009_patience.sql",
    10 "010_admit.sql",
    11 "011_protect.sql",
    12 "012_operate.sql",
    13 "013_ledger.sql",
    14 "014_speed.sql",
    15 "015_arrivals.sql",
    16 "016_replays.sql",
    17 "017_retention.sql",
    18 "018_first_use.sql",
    19 "019_failures.sql",
    20 "020_maintenance.sql",
    21 "021_pins.sql",
    22 "022_names.sql",
];

/// One migration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The step's number, from 1.
    pub version: i32,
    /// The file's name.
    pub name: &'static str,
    file: &'static str,
}

impl Step {
    /// The step as one transaction, from `BEGIN` to `COMMIT`.
    #[must_use]
    pub fn sql(&self, schema: &Schema) -> String {
        schema.apply(&self.file.replace(FIRST_CONFIG, FIRST_CONFIG_ANYWHERE))
    }

    /// Returns the step's SQL without `BEGIN` and `COMMIT`, for a caller that has begun a
    /// transaction.
    #[must_use]
    pub fn statements(&self, schema: &Schema) -> String {
        let sql = self.sql(schema);
        sql.replacen("\nBEGIN;\n", "\n", 1)
            .replacen("\nCOMMIT;\n", "\n", 1)
    }
}

/// The name of the guard's schema: lower-case letters, digits and `_`. Displayed as SQL needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schema(String);

/// Text that cannot name the guard's schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} cannot name the guard's schema; use 1 to {NAME_BYTES_MAX} letters, digits and _, \
     and do not begin with a digit or pg_"
)]
pub struct SchemaError(String);

impl Schema {
    /// The name, without quotes.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Rewrites `sql`, which names the schema `epoch_guard`, for this schema.
    #[must_use]
    pub fn apply(&self, sql: &str) -> String {
        sql.replace(DEFAULT_SCHEMA, &self.to_string())
    }
}

impl Default for Schema {
    fn default() -> Self {
        Self(DEFAULT_SCHEMA.to_owned())
    }
}

impl FromStr for Schema {
    type Err = SchemaError;

    /// Folds the name to lower case, as PostgreSQL does.
    fn from_str(text: &str) -> Result<Self, SchemaError> {
        let name = epoch_core::trimmed(text).to_ascii_lowercase();
        let valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| !first.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !name.starts_with("pg_");
        match valid {
            true => Ok(Self(name)),
            false => Err(SchemaError(text.chars().take(64).collect())),
        }
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_str() {
            DEFAULT_SCHEMA => f.write_str(DEFAULT_SCHEMA),
            // Quote the name, because it may be an SQL keyword.
            name => write!(f, "\"{name}\""),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_a_step_and_one_transaction_that_records_its_version() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/sql/postgres");
        assert_eq!(std::fs::read_dir(folder).unwrap().count(), STEPS.len());
        assert_eq!(STEPS.last().unwrap().version, VERSION);
        for (version, step) in (1..).zip(STEPS) {
            assert_eq!(step.version, version);
            let statements = step.statements(&Schema::default());
            let removed = step.sql(&Schema::default()).len() - statements.len();
            assert_eq!(removed, "BEGIN;\nCOMMIT;\n".len(), "{}", step.name);
            assert!(statements.contains(&format!("migration VALUES ({version}, ")));
            assert!(statements.ends_with("CALL epoch_guard.set_privileges();\n"));
        }
    }

    #[test]
    fn the_released_steps_never_change() {
        let released: String = STEPS[..21].iter().map(|step| step.file).collect();
        let digest = epoch_core::PayloadDigest::of(released.as_bytes()).0;
        assert_eq!(
            digest.map(|byte| format!("{byte:02x}")).concat(),
            "eeca2dbb7dbb01919d908ac95f0f8a3459923e84497156f2c7ddebd44faef9c1"
        );
    }

    #[test]
    fn a_schema_name_cannot_carry_sql() {
        assert_eq!(
            " User\r\n".parse::<Schema>().unwrap().to_string(),
            "\"user\""
        );
        for name in [
            "",
            "a b",
            "a\"",
            "a'",
            "a$$",
            "1a",
            "pg_a",
            "é",
            &"a".repeat(64),
        ] {
            assert!(name.parse::<Schema>().is_err(), "{name}");
        }
    }
}
