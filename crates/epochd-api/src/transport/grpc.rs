//! The gRPC form of the RPCs.

use epoch_proto::batch;
use epoch_proto::codec::{AlreadyEncoded, SmallBuffers};
use epoch_proto::v1::batch_service_server::BatchServiceServer;
use prost::Message;
use prost::bytes::Bytes;
use tonic::codec::Codec;
use tonic::server::Grpc;
use tower::{Service as _, service_fn};

use super::call::{Call, Request};
use super::unary::FromProtobuf;
use crate::context::Api;

/// The size limit of a gRPC request. As with the JSON limit, a request fits even with every field
/// at its longest.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Starts a call of one gRPC method.
pub(crate) type GrpcMethod = fn(Api, Request) -> Call;

/// Serves a method that has one request and one reply.
pub(crate) fn unary(api: Api, request: Request, prepare: FromProtobuf) -> Call {
    Box::pin(async move {
        let api = &api;
        let method = service_fn(move |request: tonic::Request<Bytes>| {
            // Decoding comes first, so that a call that waits does not keep its request's buffers.
            let call = prepare(api, request.get_ref());
            async move {
                let reply = api.count_refusal(api.run(call?).await)?;
                Ok(tonic::Response::new(reply))
            }
        });
        Ok(server(AlreadyEncoded).unary(method, request).await)
    })
}

/// Returns tonic's server for a method whose replies are a stream.
pub(crate) fn stream_server<Reply, Asked>() -> Grpc<SmallBuffers<Reply, Asked>>
where
    Reply: Message + 'static,
    Asked: Message + Default + 'static,
{
    server(SmallBuffers::default())
}

/// Serves the stream of batched calls.
pub(crate) fn batches(api: Api, request: Request) -> Call {
    BatchServiceServer::new(api)
        .max_decoding_message_size(batch::MESSAGE_BYTES_MAX)
        .call(request)
}

fn server<C: Codec>(codec: C) -> Grpc<C> {
    Grpc::new(codec).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
