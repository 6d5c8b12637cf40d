//! Defines the transport's types for a call. They are the same for every RPC.

use axum::http::{HeaderMap, header};
use tonic::body::Body;
use tonic::codegen::BoxFuture;

use crate::error::ApiError;

pub(crate) type Request = axum::http::Request<Body>;

pub(crate) type Response = axum::http::Response<Body>;

/// A request that is being answered.
pub(crate) type Call = BoxFuture<Response, !>;

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

impl ApiError {
    /// Renders the error in gRPC or in JSON, whichever the request with these headers uses.
    pub fn answer_to(self, headers: &HeaderMap) -> axum::response::Response {
        match is_grpc(headers) {
            true => tonic::Status::from(self).into_http(),
            false => axum::response::IntoResponse::into_response(self),
        }
    }
}
