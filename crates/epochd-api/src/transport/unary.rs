//! Running the handler of an RPC that has one request and one reply, for every transport.
//!
//! A handler's future is boxed, and yields its reply already encoded. So the code around the handlers
//! (tonic, axum, timing, tracing) is compiled once, not once for each RPC.

use epoch_core::Reason;
use epoch_proto::unary::{self, Unary};
use futures::future::BoxFuture;
use prost::Message;
use serde::Serialize;

use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::{ApiError, Result};

/// The wire format in which the caller gets its reply.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Encoding {
    Protobuf,
    Json,
}

impl Encoding {
    pub(crate) fn encode(self, reply: &(impl Message + Serialize)) -> Result<Vec<u8>> {
        match self {
            Self::Protobuf => Ok(reply.encode_to_vec()),
            Self::Json => serde_json::to_vec(reply).map_err(unencodable),
        }
    }
}

fn unencodable(error: serde_json::Error) -> ApiError {
    let why = format!("the reply cannot be written as JSON: {error}");
    ApiError::new(Reason::Internal, why)
}

/// A request that has a handler. The table in `rpcs.rs` implements this.
pub(crate) trait Handled: Unary {
    /// Pairs the request with its handler. Nothing happens until [`Api::run`].
    fn prepare(self, api: &Api, encoding: Encoding) -> PreparedCall<'_>;
}

/// A parsed request together with its handler. The handler has not begun to run.
pub(crate) struct PreparedCall<'a> {
    pub(crate) rpc: Rpc,
    /// The metric series in which the call is timed.
    pub(crate) series: &'static str,
    pub(crate) handler: BoxFuture<'a, Result<Vec<u8>>>,
}

/// [`from_protobuf`] for one type of request.
pub(crate) type FromProtobuf = for<'a> fn(&'a Api, &[u8]) -> tonic::Result<PreparedCall<'a>>;

/// Decodes a protobuf request of type `R`. Its reply will be encoded as protobuf too.
pub(crate) fn from_protobuf<'a, R: Handled>(
    api: &'a Api,
    request: &[u8],
) -> tonic::Result<PreparedCall<'a>> {
    Ok(unary::decode::<R>(request)?.prepare(api, Encoding::Protobuf))
}

impl Api {
    /// Runs a handler on this node, timed and traced, and returns the encoded reply.
    pub(crate) async fn run(&self, call: PreparedCall<'_>) -> Result<Vec<u8>> {
        let timer = self.node.metrics.time_call(call.series);
        let reply = self.traced(call.rpc, call.handler).await;
        drop(timer);
        match reply {
            Ok(reply) => Ok(reply),
            Err(error) => Err(Box::pin(self.confirm_denial(error)).await),
        }
    }
}
