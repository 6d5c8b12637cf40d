//! The guard for PostgreSQL. It is plain SQL, which the database runs itself.

mod schema;

pub use schema::{STEPS, Schema, SchemaError, Step, VERSION};
