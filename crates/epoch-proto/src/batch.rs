//! This module has the definitions that client and node share for a stream of batched calls.

use prost::Message;
use tonic::{Code, Status};

use crate::v1::BatchedAnswer;

/// The largest [`CallBatch`](crate::v1::CallBatch).
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The limit on a stream's unanswered calls. This many calls are enough to fill a log entry. At
/// this limit, a node stops reading the stream.
pub const UNANSWERED_MAX: usize = 2_048;
/// The descriptors of `BatchService`, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/batch.bin");

/// The request of a method that may be batched. All of these are safe to send twice.
pub trait Batchable: Message + Default {
    /// The method's name, as `Service.Method`.
    const METHOD: &str;
}

/// Passes the list of batchable methods to another macro.
#[macro_export]
macro_rules! with_batchable {
    ($then:ident) => {
        $then! {
            OpenRequest "SessionService.Open"
            CloseRequest "SessionService.Close"
            AcquireRequest "EpochService.Acquire"
            CancelWaitRequest "EpochService.CancelWait"
            ReleaseRequest "EpochService.Release"
            TransferRequest "EpochService.Transfer"
            CertifyRequest "EpochService.Certify"
            GetRequest "EpochService.Get"
            GetRecordRequest "RecordService.Get"
            PutRecordRequest "RecordService.Put"
            DeleteRecordRequest "RecordService.Delete"
        }
    };
}

macro_rules! implement {
    ($($request:ident $method:literal)*) => {$(
        impl Batchable for crate::v1::$request {
            const METHOD: &str = $method;
        }
    )*};
}
with_batchable!(implement);

impl BatchedAnswer {
    /// Builds the answer to call `id`, from either its encoded response or its failure.
    #[must_use]
    pub fn new(id: u64, result: Result<Vec<u8>, Status>) -> Self {
        match result {
            Ok(response) => Self {
                id,
                response,
                ..Self::default()
            },
            Err(status) => Self {
                id,
                response: Vec::new(),
                code: status.code().into(),
                message: status.message().to_owned(),
                details: status.details().to_vec(),
            },
        }
    }

    /// The encoded response.
    ///
    /// # Errors
    /// Returns the status that the call would have had if it had been sent alone.
    pub fn into_result(self) -> Result<Vec<u8>, Status> {
        match Code::from(self.code) {
            Code::Ok => Ok(self.response),
            code => Err(Status::with_details(
                code,
                self.message,
                self.details.into(),
            )),
        }
    }
}
