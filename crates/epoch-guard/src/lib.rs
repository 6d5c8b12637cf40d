//! Guards run the fencing decision inside a resource's own atomic step.
//!
//! In one atomic step, a guard reads the fence, decides, raises the fence, runs the business write
//! and records the intent. The SQLite guard calls [`epoch_core::decide()`]. The PostgreSQL guard
//! makes the same decision in SQL.
//!
//! The feature `sqlite` is on by default. For PostgreSQL, enable `sqlx` or `tokio-postgres`. The
//! feature `conformance` adds the suite that every guard must pass.

#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[doc(hidden)]
pub mod sqlite_format;
