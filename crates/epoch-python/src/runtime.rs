//! The threads that call the cluster, and the mailbox in which Python finds their results.

use std::io::{self, PipeReader, PipeWriter, Write as _};
use std::mem;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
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
    batch: Mutex<ResultBatch>,
    bell: PipeWriter,
}

#[derive(Debug, Default)]
struct ResultBatch {
    results: Vec<CallResult>,
    /// Whether the bell rings for this batch. It rings once per batch, so that the pipe never fills.
    is_announced: bool,
}

impl Mailbox {
    /// Stores a result, and wakes the results thread.
    pub(crate) fn post(&self, ticket: Ticket, result: Result<String, ErrorDetail>) {
        self.post_quietly(ticket, result);
        // Unlock before the write. The write may hand this core to the results thread, which would
        // then spin on the lock while it holds the GIL.
        let was_announced = mem::replace(&mut lock(&self.batch).is_announced, true);
        if !was_announced {
            // A failed write means that the reader is gone.
            drop((&self.bell).write_all(&[0]));
        }
    }

    /// Stores a result that Python collects with the next [posted](Self::post) one.
    pub(crate) fn post_quietly(&self, ticket: Ticket, result: Result<String, ErrorDetail>) {
        let result = match result {
            Ok(text) => (ticket, true, text),
            Err(failure) => (ticket, false, failure.to_json()),
        };
        lock(&self.batch).results.push(result);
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
        let batch = Mutex::default();
        Ok(Self(PerProcess::new(Running {
            runtime,
            mailbox: Arc::new(Mailbox { batch, bell }),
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
        Ok(mem::take(&mut *lock(&self.0.get()?.mailbox.batch)).results)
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
pub(crate) struct Tripwire {
    mailbox: PerProcess<Arc<Mailbox>>,
    ticket: Ticket,
    is_armed: AtomicBool,
}

impl Tripwire {
    pub(crate) fn new(mailbox: &Arc<Mailbox>, ticket: Ticket) -> Self {
        Self {
            mailbox: PerProcess::new(Arc::clone(mailbox)),
            ticket,
            is_armed: AtomicBool::new(true),
        }
    }
}

#[pymethods]
impl Tripwire {
    /// Returns the ticket, which now never gets a result.
    fn disarm(&self) -> Ticket {
        self.is_armed.store(false, Ordering::Relaxed);
        self.ticket
    }
}

impl Drop for Tripwire {
    fn drop(&mut self) {
        if *self.is_armed.get_mut()
            && let Ok(mailbox) = self.mailbox.get()
        {
            mailbox.post(self.ticket, Ok(String::new()));
        }
    }
}
