//! The schema that the guard is installed in, and its version.

use std::fmt;
use std::str::FromStr;

/// The schema's name in the SQL files. They use this word for nothing else.
pub(super) const DEFAULT_SCHEMA: &str = "epoch_guard";
/// The longest schema name. PostgreSQL truncates longer names.
const NAME_BYTES_MAX: usize = 63;

/// The version of the guard that this crate installs.
pub const VERSION: i32 = 22;
/// The version that this crate's calls need, which is that of release 0.2.0. They pass it to the SQL
/// function `require_version`.
pub(super) const VERSION_MIN: i32 = 21;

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
    #[doc(hidden)]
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
