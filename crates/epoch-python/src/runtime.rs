//! The threads that call the cluster, and the mailbox in which Python finds their results.

use std::io::{self, PipeReader, PipeWriter, Write as _};
use std::mem;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle};

use crate::error::ErrorDetail;

/// Python's number for a result that it waits for.
pub(crate) type Ticket = u64;

/// A ticket, whether the call succeeded, and its text or its failure as JSON.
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
        // One byte a batch, so the pipe never fills. A failed write means that the reader is gone.
        if results.len() == 1 {
            drop((&self.bell).write_all(&[0]));
        }
    }

    fn results(&self) -> MutexGuard<'_, Vec<CallResult>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One for each process. It is never shut down: its thread ends with the process.
#[pyclass(frozen, module = "epochd._native", name = "Runtime")]
#[derive(Debug)]
pub(crate) struct NativeRuntime {
    pub(crate) handle: Handle,
    pub(crate) mailbox: Arc<Mailbox>,
    /// Readable when there is something to collect.
    #[pyo3(get)]
    bell: RawFd,
}

#[pymethods]
impl NativeRuntime {
    #[new]
    fn new() -> io::Result<Self> {
        let (reader, bell): (PipeReader, _) = io::pipe()?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("epochd")
            .enable_all()
            .build()?;
        let made = Self {
            handle: runtime.handle().clone(),
            mailbox: Arc::new(Mailbox {
                results: Mutex::default(),
                bell,
            }),
            bell: reader.as_raw_fd(),
        };
        // A drop would join the thread, which a forked child does not have.
        mem::forget((runtime, reader));
        Ok(made)
    }

    fn collect(&self) -> Vec<CallResult> {
        mem::take(&mut self.mailbox.results())
    }
}
