//! The native part of the Python package `epochd`; `python/epochd/_native.pyi` gives its types.
//!
//! Architecture invariant: no Rust thread takes the interpreter lock, so keepalives go on whatever
//! Python does. Results reach Python through [`runtime::NativeRuntime`].
//!
//! Architecture invariant: no call from Python releases the interpreter lock or runs Python code.
//! An exiting interpreter kills a daemon thread when it next takes the lock, and that crashes if
//! Rust frames are on the stack.
//!
//! # Source files
//!
//! | Subject | Files |
//! | --- | --- |
//! | Threads and forks | `runtime.rs` has the threads, and the mailbox for their results. `per_process.rs` keeps a forked child from its parent's values, and `sync.rs` has the locks. |
//! | The client | `client.rs` wraps `epoch-client`. `cluster.rs` has its connection, `trust.rs` the cluster's keys, and `holder.rs` the holder's name. |
//! | A grant | `lease.rs`, from the acquire to the close. `acquire.rs` has what it asks for, `attempt.rs` parses its task and attempt, and `steps.rs` resumes a detached grant. |
//! | Guards | `certificate.rs` decides for the SQLite guard. `objects.rs` guards buckets and folders, and `transfer.rs` streams their content. |
//! | A user's own resource | `verifier.rs` follows the trust bundles and verifies. `certificate.rs` applies the fencing rule. |
//! | Records | `records.rs` |
//! | Who holds what | `scopes.rs` gets and lists, and `watch.rs` watches and follows. |
//! | Errors | `error.rs` |
//!
//! # The Python package
//!
//! The package's Python files are in `../python/epochd/`. The pytest fixture is in
//! `../python/pytest_epochd/`.
//!
//! | Subject | Files |
//! | --- | --- |
//! | Connecting | The public names (`__init__.py`), the client (`_client.py`), the checks of arguments and variables (`_settings.py`), their results (`_arguments.py`), and a native client for each process (`_cluster.py`). |
//! | Blocks | The `with` block (`_hold.py`), the decorator (`_fenced.py`), and the session, which outlasts the block while a transaction is open (`_session.py`). `_canceller.py` tells an async block of its loss. |
//! | Leases | A block's use of a session (`_lease.py`), how far it has come (`_lease_state.py`), how it finds its session (`_lease_claim.py`), its end with its job (`_lease_job.py`), and this process's leases (`_lease_list.py`). |
//! | Grants | The grant (`_grant.py`), the caller's current ones (`_current.py`), barriers (`_barriers.py`), their connections from a pool (`_pools.py`) and scope templates (`_template.py`). |
//! | Guarded writes | One write (`_write.py`) on any database (`_guard.py`), on PostgreSQL (`_guard_postgres.py`) and on SQLite (`_guard_sqlite.py`, set up by `sqlite.py`). A write of one statement (`_guard_execute.py`, `_one_statement.py`). Admitted transactions (`_transactions.py`), waits for them (`_fence_wait.py`), their outcomes (`_commits.py`), intent ids (`_intents.py`), verifying in this process (`_verify.py`), and the delivery of trust bundles to PostgreSQL (`_courier.py`). |
//! | Database drivers | One file each, such as `_drivers/psycopg.py`. `_drivers/base.py` is their interface, and `_drivers/__init__.py` picks one, by the names of a connection's classes (`_kinds.py`). |
//! | A user's own resource | The verifier and the fencing rule (`_verifier.py`). |
//! | Who holds what | Getting and listing scopes (`_scopes.py`), and watching and following them (`_watch.py`). |
//! | Records | Reading, listing and writing them (`_records.py`). |
//! | Objects | A bucket or folder (`_objects/store.py`), a holder's objects (`_objects/granted.py`), and their content (`_objects/transfer.py`). |
//! | Gateways | HTTP (`_gateway/http.py`, `_gateway/http_clients.py`), MCP (`_gateway/mcp.py`, `_gateway/tools.py`), and one file for each agent framework, such as `_gateway/langchain.py`. `_gateway_calls.py` is what a block remembers of its calls. |
//! | Job systems | A task's attempt, and the block that sets it (`_attempt.py`). |
//! | Temporal's activities | The plugin (`temporal/__init__.py`), an activity's attempt and its report (`temporal/_activity.py`), its number (`temporal/_attempts.py`), its deadline (`temporal/_limit.py`), the questions that move it (`temporal/_deadline_watch.py`), and whether the server waits for it (`temporal/_server.py`). |
//! | Temporal's workflows | The block in workflow code (`temporal/_workflow.py`), its activities (`temporal/_grant_activities.py`), its renewals (`temporal/_renewals.py`), the steps under it (`temporal/_steps.py`), and what they exchange (`temporal/_wire.py`). |
//! | LangGraph | The checkpointers (`langgraph.py`, `_checkpoints.py`). |
//! | Waiting | Results from the native part (`_calls.py`, `_reply.py`), some of them JSON (`_answers.py`); methods that block or are awaited (`_blocking.py`); threads and gevent (`_threads.py`); state that a forked child makes anew (`_per_process.py`). |
//! | Errors | Exceptions for reasons (`_errors.py`), and the list of other libraries' private parts, with its checks (`_private_parts.py`). |
//! | Users' tests | The test cluster and its faults (`testing/_cluster.py`), and a guarded database (`testing/_database.py`). |

// A test binary has no interpreter to link with: the tests are in Python.
#![cfg(not(test))]

mod acquire;
mod attempt;
mod certificate;
mod client;
mod cluster;
mod error;
mod holder;
mod lease;
mod objects;
mod per_process;
mod records;
mod runtime;
mod scopes;
mod steps;
mod sync;
mod transfer;
mod trust;
mod verifier;
mod watch;

use std::collections::BTreeMap;

use epoch_core::{IntentId, Reason, Scope};
use epoch_guard::{postgres, sqlite_format};
use pyo3::prelude::*;

use crate::error::ErrorDetail;

/// Parses a duration such as `1m 30s`, and returns it in seconds.
#[pyfunction]
fn parse_duration(name: &str, text: &str) -> Result<f64, ErrorDetail> {
    let duration = epoch_proto::duration::parse(epoch_core::trimmed(text));
    duration
        .map(|duration| duration.as_secs_f64())
        .map_err(|error| ErrorDetail::usage(format!("{name}={text:?} is not a duration: {error}")))
}

/// Reads the clock of leases, in seconds. It runs during suspend, and all processes share it.
#[pyfunction]
fn lease_clock() -> f64 {
    epoch_os::clock::boot().as_secs_f64()
}

/// Returns the HTTP status of a reason, or `None` if the reason is unknown.
#[pyfunction]
fn http_status(reason: &str) -> Option<u16> {
    Reason::parse(reason).map(epoch_proto::http_status)
}

#[pyfunction]
fn check_scope(text: &str) -> Result<(), ErrorDetail> {
    Scope::parse(text).map(drop).map_err(ErrorDetail::usage)
}

#[pyfunction]
fn check_intent(text: &str) -> Result<(), ErrorDetail> {
    IntentId::parse(text).map(drop).map_err(ErrorDetail::usage)
}

#[pyfunction]
fn check_prefix(text: &str) -> Result<(), ErrorDetail> {
    sqlite_format::check_prefix(text).map_err(ErrorDetail::usage)
}

/// Returns the name of the PostgreSQL guard's schema for use in SQL. Any name but the default is
/// quoted.
#[pyfunction]
fn quoted_schema(name: &str) -> Result<String, ErrorDetail> {
    let schema: postgres::Schema = name.parse().map_err(ErrorDetail::usage)?;
    Ok(schema.to_string())
}

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<acquire::NativeScopeSet>()?;
    module.add_class::<certificate::NativeCertificate>()?;
    module.add_class::<client::NativeClient>()?;
    module.add_class::<lease::NativeLease>()?;
    module.add_class::<objects::NativeStore>()?;
    module.add_class::<runtime::NativeRuntime>()?;
    module.add_class::<runtime::Tripwire>()?;
    module.add_class::<transfer::ObjectTransfer>()?;
    module.add_class::<verifier::NativeVerifier>()?;
    module.add_class::<watch::NativeWatch>()?;
    module.add_function(wrap_pyfunction!(verifier::check_verifier, module)?)?;
    module.add_function(wrap_pyfunction!(http_status, module)?)?;
    module.add_function(wrap_pyfunction!(parse_duration, module)?)?;
    module.add_function(wrap_pyfunction!(attempt::check_attempt, module)?)?;
    module.add_function(wrap_pyfunction!(attempt::task_intent, module)?)?;
    module.add_function(wrap_pyfunction!(lease_clock, module)?)?;
    module.add_function(wrap_pyfunction!(steps::parse_handle, module)?)?;
    module.add_function(wrap_pyfunction!(check_scope, module)?)?;
    module.add_function(wrap_pyfunction!(check_intent, module)?)?;
    module.add_function(wrap_pyfunction!(check_prefix, module)?)?;
    module.add_function(wrap_pyfunction!(quoted_schema, module)?)?;
    module.add_function(wrap_pyfunction!(scopes::get_scope, module)?)?;
    module.add_function(wrap_pyfunction!(scopes::list_scopes, module)?)?;
    module.add_function(wrap_pyfunction!(records::get_record, module)?)?;
    module.add_function(wrap_pyfunction!(records::list_records, module)?)?;
    module.add_function(wrap_pyfunction!(records::write_record, module)?)?;
    module.add("Failed", module.py().get_type::<error::Failed>())?;
    module.add("CHUNK_BYTES", transfer::CHUNK_BYTES)?;
    module.add("SCOPE_SET_MAX", epoch_core::SCOPE_SET_MAX)?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;

    let statements: BTreeMap<_, _> = sqlite_format::STATEMENTS.iter().copied().collect();
    module.add("SQLITE_STATEMENTS", statements)?;
    module.add("SQLITE_VERSION", sqlite_format::VERSION)?;
    module.add("INTENT_AGE_MS_MAX", sqlite_format::INTENT_AGE_MS_MAX)?;
    module.add("OUTCOME_BYTES_MAX", sqlite_format::OUTCOME_BYTES_MAX)?;
    module.add("REFUSALS_MAX", sqlite_format::REFUSALS_MAX)
}
