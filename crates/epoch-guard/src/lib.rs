//! Guards run the fencing decision inside a resource's own atomic step.
//!
//! In one atomic step, a guard reads the fence, decides, raises the fence, runs the business write
//! and records the intent. The SQLite guard calls [`epoch_core::decide()`]. The PostgreSQL guard
//! makes the same decision in SQL.
//!
//! The feature `sqlite` is on by default. For PostgreSQL, enable `sqlx` or `tokio-postgres`. For
//! buckets and folders, enable `object-store`. The feature `conformance` adds the suite that every
//! guard must pass. The feature `ledger`, and everything that these pages hide, serve only epochd's own
//! programs, and can change in any release.
//!
//! # Example
//!
//! A guarded write to SQLite. The connection is one of `rusqlite`, in the version that this crate uses.
//!
//! ```
//! # #[cfg(not(feature = "sqlite"))] fn main() {}
//! # #[cfg(feature = "sqlite")]
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use epoch_core::{Reason, Scope};
//! use epoch_guard::sqlite::{SqliteGuard, SqliteSettings, Write, WriteError};
//!
//! # let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden");
//! # let file = |name| std::fs::read_to_string(format!("{golden}/{name}"));
//! # let jwks = file("jwks.json")?;
//! # let vectors = file("certificates.json")?;
//! # let tokens: Vec<_> = vectors.split("\"valid\"").skip(1).flat_map(|text| text.split('"')).filter(|text| text.starts_with("eyJ")).collect();
//! # let cluster_id = "018f4d1c-0000-7000-8000-00000000000a";
//! # let now_ms = 1_767_225_600_000;
//! # let token = tokens[0];
//! # let newer_token = tokens[1];
//! # let keys = epoch_core::KeySet::from_jwks(jwks.as_bytes())?;
//! # let verifier = epoch_core::Verifier::new(cluster_id.parse()?, keys);
//! # let verifier = std::sync::Arc::new(epoch_core::CachedVerifier::new(verifier, &[7; 16]));
//! let mut db = rusqlite::Connection::open_in_memory()?;
//! db.execute("CREATE TABLE report (body TEXT)", ())?;
//! SqliteGuard::install(&mut db)?;
//! SqliteGuard::protect(&mut db, "report")?;
//! // `verifier` is `TrustFollower::verifier` of the crate `epoch-client`, or your own `CachedVerifier`.
//! let guard = SqliteGuard::new(verifier, SqliteSettings::default());
//!
//! let scope: Scope = "reports/research-note".parse()?;
//! let write = Write {
//!     scope: &scope,
//!     certificate: token.into(), // the worker's
//!     intent: None,
//!     expected_revision: None,
//!     now_ms,
//! };
//! let insert = |transaction: &rusqlite::Transaction<'_>| {
//!     transaction.execute("INSERT INTO report VALUES ('done')", ())?;
//!     Ok::<_, rusqlite::Error>(Vec::new())
//! };
//! guard.write(&mut db, &write, insert)?;
//!
//! // After a barrier at a higher epoch, the same worker is refused.
//! guard.advance(&mut db, &scope, newer_token, now_ms)?;
//! let late = guard.write(&mut db, &write, insert);
//! assert!(matches!(late, Err(WriteError::Guard(error)) if error.reason() == Reason::EpochSuperseded));
//! # Ok(())
//! # }
//! ```
//!
//! # Files
//!
//! | Subject | Files | What is there |
//! | --- | --- | --- |
//! | SQLite | `sqlite/` | `sqlite/guard.rs` has the one transaction, and `sqlite/business.rs` runs the caller's closure in it. `sqlite/cluster.rs`, `sqlite/fence.rs`, `sqlite/intents.rs` and `sqlite/refusals.rs` each keep a table. `sqlite/protect.rs` adds the triggers. `sqlite/retention.rs` sets how long intents and scopes are kept, and `sqlite/sweep.rs` deletes them. |
//! | | `sqlite_format.rs`, `sqlite_format/` | The stored format, which Python shares: statements, default bounds and valid settings. |
//! | | `../sql/sqlite/` | The tables, and the triggers that expire intents, forget scopes and notice a table that has lost its protection. |
//! | PostgreSQL | `../sql/postgres-source/` | The guard itself, in SQL, by subject. Its README says how to review it, and how to change it. |
//! | | `postgres/install.rs` | Joins those files into the script that installs or upgrades the guard. |
//! | | `postgres/` | Calling that SQL: writes in `postgres/guard.rs` and `postgres/batch.rs`, barriers and bundles in `postgres/operate.rs`. A new driver implements `postgres/driver.rs`, as `postgres/with_sqlx.rs` does, and adds its error to `postgres/server_error.rs`. |
//! | The gateway's ledger of effects | `ledger.rs` | The types that `sqlite/ledger.rs` and `postgres/ledger.rs` share. |
//! | A fence as one document | `document.rs`, `document/` | The decision and the stored form, for objects and git. `document/intents.rs` has the lifetime of intents, `document/retention.rs` the floors, and `document/prune.rs` what a prune may remove. |
//! | Buckets and folders | `object/` | `object/guard.rs` has the operations, `object/reader.rs` who may read, `object/commit.rs` their one write loop, and `object/pointer.rs` what is stored. `object/key.rs` has an object's name, and `object/limits.rs` the shared bounds. `object/location.rs` opens `object/bucket.rs` or `object/folder.rs` from a URL. `object/probe.rs` and `object/race.rs` test a store, and `object/sweep.rs` removes unused contents. `object/prune.rs` removes scopes, and `object/retention.rs` stores their floors. |
//! | Forged fences | `repair.rs` | When a fence or floor is ahead of the cluster, and how its owner replaces it. `sqlite/repair.rs`, `object/repair.rs` and the SQL do that. |
//! | Git | `proc_receive.rs` | The protocol of git's hook. |
//! | Conformance | `conformance/` | The cases that every guard must pass, listed in `conformance/mod.rs`. A new guard implements `conformance/resource.rs`. |
//!
//! # Invariants
//!
//! - The scope comes from the resource, never from the certificate. Otherwise any valid certificate
//!   would pass.
//! - All guards decide alike. A change of the decision goes into [`epoch_core::decide()`], the SQL,
//!   and the cases in `../vectors/decisions.txt`.
//! - A change to a released PostgreSQL guard needs a new version, or installed guards do not get it.
//! - A fence document is replaced only if it is unchanged, and no two of its versions are equal.

#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "object-store")]
pub mod document;
#[cfg(feature = "ledger")]
#[doc(hidden)]
pub mod ledger;
#[cfg(feature = "object-store")]
pub mod object;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "object-store")]
#[doc(hidden)]
pub mod proc_receive;
#[doc(hidden)]
pub mod repair;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[doc(hidden)]
pub mod sqlite_format;

/// Whether this is a test build. The git guard in `epochctl` reads this constant, because that
/// crate has no feature `planted-bugs` of its own.
#[doc(hidden)]
pub const HAS_PLANTED_BUGS: bool = cfg!(feature = "planted-bugs");
