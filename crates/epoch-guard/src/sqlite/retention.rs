//! How long a file keeps intents and one-time scopes. The triggers in `retention.sql` and
//! `forgetting.sql` do the work, so that it is the same for every program that shares the file.

use std::time::Duration;

use rusqlite::{Connection, Row, Transaction, named_params};

use super::error::GuardError;
use super::guard::SqliteGuard;
use super::schema;
use super::statement::{execute, query_row};
use crate::sqlite_format::{self as sql, INTENT_AGE_MS_MAX, ValueError};

const CHANGE_STEP: &str = "change the retention";

/// What a file keeps, and for how long.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// How long an intent is replayed.
    pub intent_age: Duration,
    /// Every prefix that has or had a rule, in byte order.
    pub forgetting: Vec<Forgetting>,
}

/// A prefix's rule and floor.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Forgetting {
    /// The prefix of the scopes that the rule covers.
    pub prefix: String,
    /// How long a scope must be unused before it is forgotten. `None` once forgetting has stopped.
    pub after: Option<Duration>,
    /// The highest (incarnation, epoch) that was forgotten.
    pub floor: Option<(String, u64)>,
}

/// Why the retention was not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RetentionError {
    /// The age or the prefix is not valid.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// A scope would be forgotten while its intents are still replayed.
    #[error(
        "scopes under {prefix:?} would be forgotten after {after:?}, but intents would last {intent_age:?}; forget later, or set a shorter intent_age"
    )]
    BeforeIntents {
        /// The rule's prefix.
        prefix: String,
        /// The rule's age.
        after: Duration,
        /// The lifetime of intents.
        intent_age: Duration,
    },
    /// The prefix has never had a rule.
    #[error("there is no rule for {0:?}; give the prefix exactly as it was set")]
    NoRule(String),
    /// A rule for this shorter prefix would then apply to the scopes, and might forget them at
    /// once.
    #[error(
        "the rule for {0:?} would go on to forget these scopes; turn that rule off first, or give this one another age"
    )]
    Covered(String),
    /// The tables are not installed, the database is locked, or SQLite has failed.
    #[error(transparent)]
    Guard(#[from] GuardError),
}

impl SqliteGuard {
    /// Sets how long intents are replayed. The setting applies to all writers of the file, and also
    /// to the intents that are already stored. After that time, the same intent id runs again.
    ///
    /// # Errors
    /// The age is not from 1 second to 100 years, or above that of a [rule](Self::forget).
    pub fn set_intent_age(connection: &Connection, age: Duration) -> Result<(), RetentionError> {
        let age_ms = sql::age_ms(age)?;
        let transaction = schema::begin_checked(connection)?;
        execute(&transaction, CHANGE_STEP, sql::SET_INTENT_AGE, [age_ms])?;
        commit_unless_early(transaction, None)
    }

    /// Lets later writes delete each scope that begins with `prefix`, once it has been unused for
    /// `after`. Idempotent. Of several matching prefixes, the longest gives the age.
    ///
    /// Late writes stay refused: a scope without a fence admits only grants that are newer than
    /// every forgotten one. Its revision starts again at 0, so name only scopes that are used once.
    ///
    /// # Errors
    /// The prefix is empty or a pattern, or `after` is below the lifetime of intents.
    pub fn forget(
        connection: &Connection,
        prefix: &str,
        after: Duration,
    ) -> Result<(), RetentionError> {
        sql::check_prefix(prefix)?;
        let rule = named_params! {":prefix": prefix, ":after": sql::age_ms(after)?};
        let transaction = schema::begin_checked(connection)?;
        schema::add(&transaction, sql::HAS_FORGETTING, sql::FORGETTING)?;
        execute(&transaction, CHANGE_STEP, sql::ADD_PREFIX, [prefix])?;
        execute(&transaction, CHANGE_STEP, sql::SET_RULE, rule)?;
        commit_unless_early(transaction, Some(prefix))
    }

    /// Ends the rule for exactly this prefix. Its floor stays. Idempotent.
    ///
    /// # Errors
    /// The prefix has never had a rule, or the rule of a shorter prefix covers it.
    pub fn stop_forgetting(connection: &Connection, prefix: &str) -> Result<(), RetentionError> {
        let transaction = schema::begin_checked(connection)?;
        let rule = named_params! {":prefix": prefix, ":after": None::<u64>};
        if execute(&transaction, CHANGE_STEP, sql::SET_RULE, rule)? == 0 {
            return Err(RetentionError::NoRule(prefix.to_owned()));
        }
        let read = |row: &Row<'_>| row.get::<_, String>(0);
        match query_row(
            &transaction,
            CHANGE_STEP,
            sql::FIND_COVERING_RULE,
            [prefix],
            read,
        )? {
            Some(covering) => Err(RetentionError::Covered(covering)),
            None => Ok(schema::commit(transaction)?),
        }
    }

    /// Returns the lifetime of intents, the rules and the floors. This writes nothing.
    ///
    /// # Errors
    /// The tables are not installed, the database is locked, or SQLite fails.
    pub fn retention(connection: &Connection) -> Result<Retention, GuardError> {
        let step = "read the retention";
        schema::check(connection)?;
        let mut retention = Retention {
            intent_age: Duration::from_millis(INTENT_AGE_MS_MAX),
            forgetting: Vec::new(),
        };
        if !schema::has(connection, sql::HAS_RETENTION)? {
            return Ok(retention);
        }
        let age_ms = query_row(connection, step, sql::READ_INTENT_AGE, [], |row| row.get(0))?;
        retention.intent_age = age_ms.map_or(retention.intent_age, Duration::from_millis);
        loop {
            let last = retention.forgetting.last().map_or("", |rule| &rule.prefix);
            match query_row(connection, step, sql::NEXT_PREFIX, [last], read_prefix)? {
                Some(next) => retention.forgetting.push(next),
                None => return Ok(retention),
            }
        }
    }
}

fn read_prefix(row: &Row<'_>) -> rusqlite::Result<Forgetting> {
    let (prefix, after_ms, incarnation, epoch): (_, Option<u64>, _, u64) = row.try_into()?;
    Ok(Forgetting {
        prefix,
        after: after_ms.map(Duration::from_millis),
        floor: (epoch > 0).then_some((incarnation, epoch)),
    })
}

/// Commits, unless a rule would forget scopes before their intents expire. It checks the rule for
/// `prefix`, or all rules if `prefix` is `None`.
fn commit_unless_early(
    transaction: Transaction<'_>,
    prefix: Option<&str>,
) -> Result<(), RetentionError> {
    let read = |row: &Row<'_>| {
        Ok(RetentionError::BeforeIntents {
            prefix: row.get(0)?,
            after: Duration::from_millis(row.get(1)?),
            intent_age: Duration::from_millis(row.get(2)?),
        })
    };
    match query_row(
        &transaction,
        CHANGE_STEP,
        sql::FIND_EARLY_RULE,
        [prefix],
        read,
    )? {
        Some(error) => Err(error),
        None => Ok(schema::commit(transaction)?),
    }
}
