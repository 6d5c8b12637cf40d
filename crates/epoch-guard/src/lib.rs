//! Guards: the one fencing decision inside a resource's own atomic step.
//!
//! Each adapter reads the fence, asks [`epoch_core::decide`], raises the fence, does the business
//! write and records the intent as one step of the resource, so that nothing can come in between.
//! One feature each; `sqlite` is on by default. The feature `conformance` adds the suite that every
//! guard must pass.

#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[doc(hidden)]
pub mod sqlite_format;
