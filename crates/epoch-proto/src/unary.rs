//! Calling and serving the public RPCs that have one request and one reply, as encoded bytes.
//!
//! tonic's generated clients and servers compile its whole machinery once for each RPC. With some
//! fifty RPCs, that was half of the code of a node's API. The client library and the node instead
//! encode a message first, and pass the bytes through one copy of that machinery.

use prost::Message;
use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::{Request, Response, Status};

use crate::codec::AlreadyEncoded;

/// The request of a public RPC that has one request and one reply.
pub trait Unary: Message + Default + 'static {
    /// The RPC's reply.
    type Reply: Message + Default + 'static;
    /// The RPC's path, `/epochd.v1.Service/Method`.
    const PATH: &'static str;
}

include!("generated/unary.rs");

/// Sends an encoded request to the RPC at `path`, and returns the encoded reply.
///
/// # Errors
/// The same statuses as from a generated client.
pub async fn call<C>(
    channel: C,
    path: &'static str,
    request: Request<Vec<u8>>,
) -> Result<Response<Bytes>, Status>
where
    C: GrpcService<Body>,
    C::ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static,
{
    let mut client = Grpc::new(channel);
    if let Err(error) = client.ready().await {
        let error: StdError = error.into();
        return Err(Status::unknown(format!("Service was not ready: {error}")));
    }
    let path = PathAndQuery::from_static(path);
    client.unary(request, path, AlreadyEncoded).await
}

/// Decodes a request or a reply.
///
/// # Errors
/// `INTERNAL`, which is gRPC's status for a message that cannot be parsed.
pub fn decode<M: Message + Default>(encoded: &[u8]) -> Result<M, Status> {
    M::decode(encoded).map_err(|error| Status::internal(error.to_string()))
}
