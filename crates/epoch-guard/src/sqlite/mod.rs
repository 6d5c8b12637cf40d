//! The guard for SQLite: fence, intents and business write in one `BEGIN IMMEDIATE` transaction.
//!
//! Once a database has seen an (incarnation, epoch) of a scope, [`SqliteGuard::write`] admits
//! nothing below it, in whichever order the old and the new holder arrive.
//!
//! The guard runs in the writer's process, so it stops mistakes but not attackers: anyone who can
//! open the file can change all of it. The fence is rolled back with the database, by a restore
//! from backup or by a power cut with `PRAGMA synchronous` below `FULL`.

mod business;
mod cluster;
mod error;
mod fence;
mod guard;
mod intents;
#[cfg(feature = "ledger")]
mod ledger;
mod nesting;
mod protect;
mod refusals;
mod repair;
mod request;
mod retention;
mod schema;
mod settings;
mod statement;
mod sweep;

#[cfg(test)]
mod tests;

pub use error::{GuardError, WriteError};
pub use guard::SqliteGuard;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub use ledger::{LedgerBatch, SqliteLedger};
pub use request::{Admitted, Presented, Write};
pub use retention::{Forgetting, Retention, RetentionError};
pub use settings::SqliteSettings;

pub use crate::sqlite_format::ValueError;
