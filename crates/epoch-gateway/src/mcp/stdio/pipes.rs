//! The pipes to the server and to the client. Each message is one line.
//!
//! **Invariant:** a fenced call goes out under an id of the gateway's, and only the response with
//! that id ends it. A client can reuse its own ids, so the response to a ping could otherwise close
//! a call that is still running.
//!
//! Output to the client is queued, so that a paused client does not keep the gateway from reading
//! outcomes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use uuid::Uuid;

use crate::gate::{Failure, Permit};
use crate::mcp::message::{as_utf8, one_line, response_id, with_id};

/// The most bytes that may queue for the client before its calls are held up. A paused client reads
/// nothing.
const QUEUED_BYTES_MAX: u32 = 64 << 20;

pub(super) struct Pipes {
    server: Mutex<Option<ChildStdin>>,
    client: mpsc::UnboundedSender<(Vec<u8>, Option<OwnedSemaphorePermit>)>,
    /// One permit for each byte that may still be queued for the client.
    room: Arc<Semaphore>,
    /// The gateway's requests, by id. `None` once the server's output has ended.
    awaited: Mutex<Option<BTreeMap<String, oneshot::Sender<Bytes>>>>,
}

fn gone() -> Failure {
    Failure::NotSent("the server has exited".into())
}

impl Pipes {
    pub(super) fn new(server: Option<ChildStdin>) -> Arc<Self> {
        let (client, mut queue) = mpsc::unbounded_channel::<(Vec<u8>, _)>();
        tokio::spawn(async move {
            let mut output = tokio::io::stdout();
            while let Some((line, _room)) = queue.recv().await {
                // Ignore write errors: even if the client has left, its calls still need their
                // outcomes.
                drop(output.write_all(&line).await);
                drop(output.flush().await);
            }
        });
        Arc::new(Self {
            server: Mutex::new(server),
            client,
            room: Arc::new(Semaphore::new(QUEUED_BYTES_MAX as usize)),
            awaited: Mutex::new(Some(BTreeMap::new())),
        })
    }

    pub(super) async fn to_client(&self, message: &[u8]) {
        let bytes = QUEUED_BYTES_MAX.min(message.len().try_into().unwrap_or(u32::MAX));
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await;
        drop(self.client.send((one_line(message), room.ok())));
    }

    /// Waits until the queue for the client is empty.
    pub(super) async fn flush(&self) {
        drop(self.room.acquire_many(QUEUED_BYTES_MAX).await);
    }

    /// Writes one message. The permit is checked after the wait for the pipe's lock.
    pub(super) async fn to_server(
        &self,
        message: &[u8],
        permit: Option<Permit>,
    ) -> Result<(), Failure> {
        let line = one_line(message);
        let mut server = self.server.lock().await;
        if let Some(permit) = &permit {
            permit.check()?;
        }
        let written = server.as_mut().ok_or_else(gone)?.write_all(&line).await;
        written.map_err(|error| Failure::Lost(format!("the server has stopped reading: {error}")))
    }

    /// Sends a request under an id that the gateway has chosen, so that the response to a client's
    /// request cannot be mistaken for the response to this one.
    pub(super) async fn exchange(
        &self,
        message: &[u8],
        permit: Option<Permit>,
    ) -> Result<Bytes, Failure> {
        let id = permit
            .as_ref()
            .map_or_else(Uuid::new_v4, |permit| permit.call)
            .to_string();
        let (sender, response) = oneshot::channel();
        self.awaited
            .lock()
            .await
            .as_mut()
            .ok_or_else(gone)?
            .insert(id.clone(), sender);
        self.to_server(&with_id(message, &id.into()), permit)
            .await?;
        let response = response.await;
        response.map_err(|_ended| {
            Failure::Lost("the server has exited, or sent more than body_max".into())
        })
    }

    /// Reads the server's output to its end.
    pub(super) async fn relay(self: Arc<Self>, output: ChildStdout, bytes_max: usize) {
        let mut output = BufReader::new(output);
        while let Some(line) = read_line(&mut output, bytes_max).await {
            if line.len() > bytes_max {
                // The oversized message may be the response that a call waits for, but its id is
                // unknown. So stop reading, which ends the wait of every call.
                tracing::error!(
                    bytes_max,
                    "a message of the server is too large; raise body_max"
                );
                break;
            }
            let id = response_id(&line).unwrap_or_default();
            let awaited = self
                .awaited
                .lock()
                .await
                .as_mut()
                .and_then(|requests| requests.remove(id.as_str()?));
            match awaited {
                Some(request) => drop(request.send(as_utf8(&line))),
                None => self.to_client(&line).await,
            }
        }
        // Dropping the senders puts every unanswered call in doubt.
        self.awaited.lock().await.take();
    }

    /// Closes the server's input, which asks it to exit.
    pub(super) async fn close(&self) {
        self.server.lock().await.take();
    }
}

/// Copies the server's log to standard error. The server does not write there directly, because
/// that is a pipe to the client. Once the client had left, the server's next log line would kill
/// it, possibly in the middle of a call.
pub(super) async fn relay_log(mut log: ChildStderr) {
    if tokio::io::copy(&mut log, &mut tokio::io::stderr())
        .await
        .is_err()
    {
        drop(tokio::io::copy(&mut log, &mut tokio::io::sink()).await);
    }
}

/// Reads the next line. A line longer than `bytes_max` is truncated to `bytes_max + 1` bytes.
pub(super) async fn read_line(
    input: &mut (impl AsyncBufRead + Unpin),
    bytes_max: usize,
) -> Option<Bytes> {
    let mut line = Vec::new();
    loop {
        let read = (&mut *input)
            .take(64 * 1024)
            .read_until(b'\n', &mut line)
            .await
            .ok()?;
        let is_complete = read == 0 || line.ends_with(b"\n");
        line.truncate(bytes_max + 1);
        if is_complete {
            return (!line.is_empty()).then(|| line.into());
        }
    }
}
