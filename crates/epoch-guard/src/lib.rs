//! Guards: the one fencing decision inside a resource's own atomic step.
//!
//! A guard reads the fence, decides, raises the fence, does the business write and records the
//! intent as one step of the resource, so that nothing can come in between. The SQLite guard asks
//! [`epoch_core::decide`]; PostgreSQL makes the same decision in SQL.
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
