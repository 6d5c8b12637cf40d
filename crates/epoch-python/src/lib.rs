//! The native part of the Python package `epochd`; `python/epochd/_native.pyi` gives its types.
//!
//! Architecture invariant: no Rust thread takes the interpreter lock, so keepalives go on whatever
//! Python does. Results reach Python through [`runtime::NativeRuntime`].
//!
//! Architecture invariant: no call from Python gives the lock up or runs Python code. An exiting
//! interpreter kills a daemon thread where it next takes the lock, which crashes under Rust frames.

// A test binary has no interpreter to link with: the tests are in Python.
#![cfg(not(test))]

mod certificate;
mod client;
mod error;
mod holder;
mod lease;
mod objects;
mod per_process;
mod runtime;
mod transfer;

use std::collections::BTreeMap;

use epoch_core::{IntentId, Scope};
use epoch_guard::{postgres, sqlite_format};
use pyo3::prelude::*;

use crate::error::ErrorDetail;

/// The seconds of a duration such as `1m 30s`.
#[pyfunction]
fn parse_duration(name: &str, text: &str) -> Result<f64, ErrorDetail> {
    let duration = epoch_proto::duration::parse(epoch_core::trimmed(text));
    duration
        .map(|duration| duration.as_secs_f64())
        .map_err(|error| ErrorDetail::usage(format!("{name}={text:?} is not a duration: {error}")))
}

#[pyfunction]
fn check_scope(text: &str) -> Result<(), ErrorDetail> {
    Scope::parse(text).map(drop).map_err(ErrorDetail::usage)
}

#[pyfunction]
fn check_intent(text: &str) -> Result<(), ErrorDetail> {
    IntentId::parse(text).map(drop).map_err(ErrorDetail::usage)
}

/// The name of the PostgreSQL guard's schema, as SQL needs it.
#[pyfunction]
fn quoted_schema(name: &str) -> Result<String, ErrorDetail> {
    let schema: postgres::Schema = name.parse().map_err(ErrorDetail::usage)?;
    Ok(schema.to_string())
}

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<certificate::NativeCertificate>()?;
    module.add_class::<client::NativeClient>()?;
    module.add_class::<lease::NativeLease>()?;
    module.add_class::<objects::NativeStore>()?;
    module.add_class::<runtime::NativeRuntime>()?;
    module.add_class::<runtime::Tripwire>()?;
    module.add_class::<transfer::ObjectTransfer>()?;
    module.add_function(wrap_pyfunction!(parse_duration, module)?)?;
    module.add_function(wrap_pyfunction!(check_scope, module)?)?;
    module.add_function(wrap_pyfunction!(check_intent, module)?)?;
    module.add_function(wrap_pyfunction!(quoted_schema, module)?)?;
    module.add("Failed", module.py().get_type::<error::Failed>())?;
    module.add("CHUNK_BYTES", transfer::CHUNK_BYTES)?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;

    let statements: BTreeMap<_, _> = sqlite_format::STATEMENTS.iter().copied().collect();
    module.add("SQLITE_STATEMENTS", statements)?;
    module.add("SQLITE_VERSION", sqlite_format::VERSION)?;
    module.add("INTENT_AGE_MS_MAX", sqlite_format::INTENT_AGE_MS_MAX)?;
    module.add(
        "INTENTS_PER_SCOPE_MAX",
        sqlite_format::INTENTS_PER_SCOPE_MAX,
    )?;
    module.add("OUTCOME_BYTES_MAX", sqlite_format::OUTCOME_BYTES_MAX)?;
    module.add("PRUNED_PER_WRITE_MAX", sqlite_format::PRUNED_PER_WRITE_MAX)?;
    module.add("REFUSALS_MAX", sqlite_format::REFUSALS_MAX)
}
