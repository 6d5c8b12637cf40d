//! Represents one running call to an object store. Python supplies or consumes the call's content
//! chunk by chunk.

use std::io;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use epoch_guard::object::{Content, Download, Key, Listing, ObjectError, ObjectGuard};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use pyo3::prelude::*;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::runtime::{Mailbox, Ticket, Tripwire};
use crate::sync::lock;

/// A download collects this much before it wakes Python.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// How many objects are read into memory at once.
const PARALLEL_READS: usize = 16;

/// One exchange with Python: a chunk of content, and a tripwire. Dropping the tripwire wakes
/// Python. Python waits to be woken before it sends the next turn, so at most one turn is queued.
type Turn = (Vec<u8>, Tripwire);

#[pyclass(frozen, module = "epochd._native")]
#[derive(Debug)]
pub(crate) struct ObjectTransfer(PerProcess<PythonEnd>);

#[derive(Debug)]
struct PythonEnd {
    turns: mpsc::UnboundedSender<Turn>,
    received: Arc<Mutex<Vec<u8>>>,
    mailbox: Arc<Mailbox>,
    task: AbortHandle,
    /// Whether this is an upload for which Python has not yet sent the final, empty chunk. The
    /// upload cannot commit before that chunk.
    is_partial: AtomicBool,
    cancelled: DropGuard,
}

#[derive(Debug)]
pub(crate) struct StoreEnd {
    turns: mpsc::UnboundedReceiver<Turn>,
    received: Arc<Mutex<Vec<u8>>>,
    cancelled: CancellationToken,
}

#[pymethods]
impl ObjectTransfer {
    /// For an upload, passes the next chunk; an empty chunk marks the end. For a download, requests
    /// the next chunk. Returns false if the call to the store accepts no more chunks or requests.
    fn turn(&self, chunk: &[u8], ticket: Ticket) -> Result<bool, ErrorDetail> {
        let own = self.0.get()?;
        own.is_partial
            .fetch_and(!chunk.is_empty(), Ordering::SeqCst);
        let wake = Tripwire::new(&own.mailbox, ticket);
        Ok(own.turns.send((chunk.to_vec(), wake)).is_ok())
    }

    /// Takes the bytes received so far: a download's latest chunk, or the result of reading many
    /// objects.
    fn take(&self) -> Result<Vec<u8>, ErrorDetail> {
        let mut received = lock(&self.0.get()?.received);
        Ok(mem::take(&mut received))
    }

    /// Cancels the call. A partial upload fails, and removes what it has stored. Any other call is
    /// aborted at once, because it could otherwise commit after the caller's next write, and undo
    /// that write.
    fn cancel(&self) -> Result<(), ErrorDetail> {
        let own = self.0.get()?;
        own.cancelled.token().cancel();
        if !own.is_partial.load(Ordering::SeqCst) {
            own.task.abort();
        }
        Ok(())
    }
}

impl ObjectTransfer {
    /// Starts the call, and answers `ticket` however the call ends.
    pub(crate) fn start<F: Future<Output = Result<Value, ErrorDetail>> + Send + 'static>(
        runtime: &Handle,
        mailbox: &Arc<Mailbox>,
        ticket: Ticket,
        is_upload: bool,
        call: impl FnOnce(StoreEnd) -> F,
    ) -> Self {
        let (sender, turns) = mpsc::unbounded_channel();
        let received = Arc::default();
        let cancelled = CancellationToken::new();
        let task = runtime.spawn(call(StoreEnd {
            turns,
            received: Arc::clone(&received),
            cancelled: cancelled.clone(),
        }));
        let own = PythonEnd {
            turns: sender,
            received,
            mailbox: Arc::clone(mailbox),
            task: task.abort_handle(),
            is_partial: is_upload.into(),
            cancelled: cancelled.drop_guard(),
        };
        let mailbox = Arc::clone(mailbox);
        runtime.spawn(async move {
            let result = task
                .await
                .unwrap_or_else(|error| Err(ObjectError::Unknown(error.to_string()).into()));
            mailbox.post(ticket, result.map(|answer| answer.to_string()));
        });
        Self(PerProcess::new(own))
    }
}

impl StoreEnd {
    /// Returns the upload's content, as Python supplies it. Only an empty chunk ends the content.
    /// If Python stops without one, that is an error.
    pub(crate) fn into_content(self) -> Content {
        let chunks = stream::unfold(self, |mut end| async move {
            let turn = end.cancelled.run_until_cancelled(end.turns.recv()).await;
            match turn.flatten() {
                Some((chunk, _)) if chunk.is_empty() => None,
                Some((chunk, _)) => Some((Ok(chunk.into()), end)),
                None => Some((Err(io::Error::other("the call was cancelled")), end)),
            }
        });
        Content::from_stream(chunks)
    }

    /// Returns the progress callback for a call that reads or writes files itself. Each invocation
    /// of the callback wakes Python, which counts that as progress.
    pub(crate) fn into_progress(self) -> impl Fn(u64) + Send + Sync + 'static {
        let turns = Mutex::new(self.turns);
        move |_bytes| drop(lock(&turns).try_recv())
    }

    /// Reads objects into memory, one after the other in `keys`' order. Python takes them at the end.
    pub(crate) async fn collect(
        self,
        guard: &ObjectGuard,
        listing: &Listing,
        keys: Vec<Key>,
    ) -> Result<(), ObjectError> {
        let received = Arc::clone(&self.received);
        let report = &self.into_progress();
        let mut contents = stream::iter(keys)
            .map(|key| async move {
                let mut download = guard.get_listed(listing, &key).await?;
                let mut content = Vec::new();
                while let Some(chunk) = download.next().await? {
                    content.extend_from_slice(&chunk);
                    report(chunk.len() as u64);
                }
                report(0);
                Ok::<_, ObjectError>(content)
            })
            .buffered(PARALLEL_READS);
        while let Some(content) = contents.try_next().await? {
            lock(&received).extend(content);
        }
        Ok(())
    }

    pub(crate) async fn serve(mut self, mut download: Download) -> Result<(), ObjectError> {
        while let Some(_turn) = self.turns.recv().await {
            let mut chunk = Vec::new();
            while chunk.len() < CHUNK_BYTES
                && let Some(more) = download.next().await?
            {
                chunk.extend_from_slice(&more);
            }
            if chunk.is_empty() {
                break;
            }
            *lock(&self.received) = chunk;
        }
        Ok(())
    }
}
