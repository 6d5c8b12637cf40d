//! Guards run the fencing decision inside a resource's own atomic step.
//!
//! In one atomic step, a guard reads the fence, decides, raises the fence, runs the business write
//! and records the intent. The SQLite guard calls [`epoch_core::decide()`]. The PostgreSQL guard
//! makes the same decision in SQL.
//!
//! The feature `sqlite` is on by default. For PostgreSQL, enable `sqlx` or `tokio-postgres`. For
//! buckets and folders, enable `object-store`. The feature `conformance` adds the suite that every
//! guard must pass, and `ledger` the gateway's ledger of effects.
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
//! # let (jwks, vectors) = (file("jwks.json")?, file("certificates.json")?);
//! # let tokens: Vec<_> = vectors.split("\"valid\"").skip(1).flat_map(|it| it.split('"')).filter(|it| it.starts_with("eyJ")).collect();
//! # let (cluster_id, now_ms) = ("018f4d1c-0000-7000-8000-00000000000a", 1_767_225_600_000);
//! # let (token, newer_token) = (tokens[0], tokens[1]);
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
//! assert!(matches!(late, Err(WriteError::Guard(it)) if it.reason() == Reason::EpochSuperseded));
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "object-store")]
pub mod document;
#[cfg(feature = "ledger")]
pub mod ledger;
#[cfg(feature = "object-store")]
pub mod object;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "object-store")]
#[doc(hidden)]
pub mod proc_receive;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[doc(hidden)]
pub mod sqlite_format;

/// Whether this is a test build. `epochctl` has no library on which the tests could set a feature.
#[doc(hidden)]
pub const HAS_PLANTED_BUGS: bool = cfg!(feature = "planted-bugs");
