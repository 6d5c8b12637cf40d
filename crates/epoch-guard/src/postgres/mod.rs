//! The guard for PostgreSQL. It is plain SQL ([`install_sql`]), which the database runs itself.
//!
//! [`PostgresGuard`] calls that SQL. With the feature `tokio-postgres` it takes a
//! `tokio_postgres::Client`, and with `sqlx` a `sqlx::PgConnection` (from a pool:
//! `&mut *pool.acquire().await?`). Each call runs in a transaction. It uses named prepared
//! statements only on a `sqlx` connection that already has such statements. So it also works
//! through PgBouncer in transaction mode.

mod batch;
mod call;
mod courier;
mod driver;
mod error;
mod guard;
mod hosts;
mod install;
#[cfg(feature = "ledger")]
mod ledger;
mod nesting;
mod operate;
mod refusal;
mod request;
mod schema;
mod server_error;
#[cfg(feature = "sqlx")]
mod with_sqlx;
#[cfg(feature = "tokio-postgres")]
mod with_tokio_postgres;

pub use courier::BundleCourier;
pub use driver::{Connection, Isolation, Transaction};
pub use error::{GuardError, WriteError};
pub use guard::PostgresGuard;
#[doc(hidden)]
pub use hosts::split_hosts;
pub use install::install_sql;
pub use operate::FenceRecord;
#[doc(hidden)]
pub use operate::RefusalRecord;
pub use refusal::SqlRefusal;
#[cfg(feature = "ledger")]
pub(crate) use refusal::deserialize_reason;
pub use request::{Admitted, Write};
#[doc(hidden)]
pub use schema::VERSION;
pub use schema::{Schema, SchemaError};
#[cfg(feature = "sqlx")]
#[doc(hidden)]
pub use with_sqlx::connect_options;
