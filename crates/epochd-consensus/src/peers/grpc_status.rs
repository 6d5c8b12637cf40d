//! Maps this node's failures to the gRPC status that the calling peer gets.

use std::fmt::Display;

use bytes::Bytes;
use tonic::Status;

use crate::wire::{self, Wire};

pub(crate) fn decode<T: Wire>(body: &[u8]) -> Result<T, Status> {
    wire::decode(body).map_err(|error| Status::invalid_argument(format!("not a message: {error}")))
}

pub(crate) fn encode(value: &impl Wire) -> Result<Bytes, Status> {
    wire::encode(value).map_err(|error| internal(format!("the answer does not encode: {error}")))
}

pub(crate) fn raft_status(error: impl Display) -> Status {
    Status::unavailable(format!("raft: {error}"))
}

pub(crate) fn internal(error: impl Display) -> Status {
    Status::internal(error.to_string())
}
