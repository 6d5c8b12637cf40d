//! Reads each request body completely, within a memory budget.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Incoming};
use hyper::http::request::Parts;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::refusal::{Refusal, Result};

/// How many of the largest bodies fit into memory at once.
const BODIES_MAX: usize = 8;
/// How many bytes of each body do not count against the budget, so that uploads cannot crowd out
/// small writes.
const FREE_BYTES: usize = 16 * 1024;
/// How long a refused body is read and discarded. Some clients read their refusal only after they
/// have sent everything.
const DISCARD_FOR: Duration = Duration::from_secs(5);

/// The body of a response.
pub(crate) type Body = UnsyncBoxBody<Bytes, std::io::Error>;

pub(super) struct Budget {
    bytes_max: usize,
    free: Arc<Semaphore>,
}

/// A request body, which counts against the budget until its last `Bytes` is dropped.
struct Buffer(Vec<u8>, OwnedSemaphorePermit);

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        let free = Arc::new(Semaphore::new(bytes_max * BODIES_MAX));
        Self { bytes_max, free }
    }

    pub(super) async fn read(
        &self,
        head: &Parts,
        mut body: Incoming,
        within: Duration,
    ) -> Result<Bytes> {
        if body.is_end_stream() {
            return Ok(Bytes::new());
        }
        let fits =
            usize::try_from(body.size_hint().lower()).is_ok_and(|bytes| bytes <= self.bytes_max);
        let slow = |_| {
            Err(Refusal::not_forwarded(format!(
                "the body did not arrive within {within:?}"
            )))
        };
        let read = match fits {
            true => timeout(within, self.collect(&mut body))
                .await
                .unwrap_or_else(slow),
            false => Err(Refusal::too_large(self.bytes_max)),
        };
        // Discard the rest of a refused body, unless the client still waits for 100 Continue:
        // reading would make it send the body.
        if read.is_err() && (fits || !head.headers.contains_key("expect")) {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            tokio::spawn(timeout(DISCARD_FOR, discard));
        }
        read
    }

    async fn collect(&self, body: &mut Incoming) -> Result<Bytes> {
        let mut buffer = Buffer(Vec::new(), self.take(0)?);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Refusal::invalid(epoch_core::error_chain(&error)))?;
            let data = frame.into_data().unwrap_or_default();
            let bytes = buffer.0.len() + data.len();
            if bytes > self.bytes_max {
                return Err(Refusal::too_large(self.bytes_max));
            } else if bytes > FREE_BYTES {
                buffer.1.merge(self.take(data.len())?);
            }
            buffer.0.extend_from_slice(&data);
        }
        Ok(Bytes::from_owner(buffer))
    }

    fn take(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        let taken =
            Arc::clone(&self.free).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        taken.map_err(|_full| Refusal::not_forwarded("the gateway holds too many large bodies"))
    }
}
