//! The threads that call the cluster, and the mailbox in which Python finds their results.

use std::io::{self, PipeReader, PipeWriter, Write as _};
use std::mem;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::sleep;

use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::sync::lock;

/// A number by which Python identifies a result that it waits for.
pub(crate) type Ticket = u64;

/// The result of one call: its ticket, whether it succeeded, and either its text or its failure as
/// JSON.
type CallResult = (Ticket, bool, String);

/// Results that Python has not collected yet: at most one for each ticket.
#[derive(Debug)]
pub(crate) struct Mailbox {
    results: Mutex<Vec<CallResult>>,
    bell: PipeWriter,
}

impl Mailbox {
    pub(crate) fn post(&self, ticket: Ticket, result: Result<String, ErrorDetail>) {
        let mut results = self.results();
        results.push(match result {
            Ok(text) => (ticket, true, text),
            Err(failure) => (ticket, false, failure.to_json()),
        });
        // Write one byte per batch of results, so that the pipe never fills. A failed write means
        // that the reader is gone.
        if results.len() == 1 {
            drop((&self.bell).write_all(&[0]));
        }
    }

    fn results(&self) -> MutexGuard<'_, Vec<CallResult>> {
        lock(&self.results)
    }
}

/// The async runtime. Each process has one. A forked child does not use its parent's runtime, and
/// does not close that runtime's file descriptors.
#[pyclass(frozen, module = "epochd._native", name = "Runtime")]
#[derive(Debug)]
pub(crate) struct NativeRuntime(pub(crate) PerProcess<Running>);

#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) runtime: Runtime,
    pub(crate) mailbox: Arc<Mailbox>,
    bell: PipeReader,
    transfers: OnceLock<Runtime>,
}

impl Running {
    /// Returns the runtime for object stores. It has its own threads, so that no keepalive waits
    /// while content is hashed.
    pub(crate) fn transfers(&self) -> io::Result<Handle> {
        if let Some(runtime) = self.transfers.get() {
            return Ok(runtime.handle().clone());
        }
        // Use two threads: one hashes the content while the other signs and sends it.
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("epochd-objects")
            .enable_all()
            .build()?;
        Ok(self.transfers.get_or_init(|| runtime).handle().clone())
    }
}

impl Drop for Running {
    /// Shuts down without waiting, because the interpreter's exit must not wait for a file system
    /// that hangs.
    fn drop(&mut self) {
        if let Some(runtime) = self.transfers.take() {
            runtime.shutdown_background();
        }
    }
}

#[pymethods]
impl NativeRuntime {
    #[new]
    fn new() -> io::Result<Self> {
        let (reader, bell) = io::pipe()?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("epochd")
            .enable_all()
            .build()?;
        let results = Mutex::default();
        Ok(Self(PerProcess::new(Running {
            runtime,
            mailbox: Arc::new(Mailbox { results, bell }),
            bell: reader,
            transfers: OnceLock::new(),
        })))
    }

    /// A file descriptor that is readable when there are results to collect.
    #[getter]
    fn bell(&self) -> Result<RawFd, ErrorDetail> {
        Ok(self.0.get()?.bell.as_raw_fd())
    }

    fn collect(&self) -> Result<Vec<CallResult>, ErrorDetail> {
        Ok(mem::take(&mut self.0.get()?.mailbox.results()))
    }

    /// Posts an empty result for `ticket` after `delay_ms`. With a delay of 0, results are posted
    /// in the order of the calls.
    fn post(&self, ticket: Ticket, delay_ms: u64) -> Result<(), ErrorDetail> {
        let running = self.0.get()?;
        let mailbox = Arc::clone(&running.mailbox);
        if delay_ms == 0 {
            mailbox.post(ticket, Ok(String::new()));
        } else {
            running.runtime.spawn(async move {
                sleep(Duration::from_millis(delay_ms)).await;
                mailbox.post(ticket, Ok(String::new()));
            });
        }
        Ok(())
    }

    fn tripwire(&self, ticket: Ticket) -> Result<Tripwire, ErrorDetail> {
        Ok(Tripwire::new(&self.0.get()?.mailbox, ticket))
    }
}

/// An object that posts a result for its ticket when it is freed. A signal can interrupt a Python
/// `__del__` method, but not this native destructor.
#[pyclass(frozen, weakref, module = "epochd._native")]
#[derive(Debug)]
pub(crate) struct Tripwire(PerProcess<(Arc<Mailbox>, Ticket)>);

impl Tripwire {
    pub(crate) fn new(mailbox: &Arc<Mailbox>, ticket: Ticket) -> Self {
        Self(PerProcess::new((Arc::clone(mailbox), ticket)))
    }
}

impl Drop for Tripwire {
    fn drop(&mut self) {
        if let Ok((mailbox, ticket)) = self.0.get() {
            mailbox.post(*ticket, Ok(String::new()));
        }
    }
}
