//! The bytes of Raft's values, between peers and on disk.
//!
//! Invariant: these bytes never change. Otherwise a node could not read its own log after an upgrade,
//! nor talk to a peer of 0.2.0. They are the postcard encoding of the structs in `forms`, and tests pin
//! them. openraft's own types have no serde implementation in this build, so no upgrade of openraft can
//! change a byte.

mod forms;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value that is sent or stored.
pub(crate) trait Wire {
    /// The type that is encoded in place of this one.
    type Form: Serialize + DeserializeOwned;

    fn to_form(&self) -> Self::Form;
    fn from_form(form: Self::Form) -> Self;
}

/// Why one of Raft's values does not encode or decode.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum WireError {
    #[error(transparent)]
    Unwritable(#[from] SerializerError<!, !>),
    #[error(transparent)]
    Malformed(#[from] DeserializerError<UnexpectedEnd, !>),
}

pub(crate) fn encode(value: &impl Wire) -> Result<Bytes, WireError> {
    Ok(postcard::to_vec(&value.to_form())?.into())
}

pub(crate) fn decode<T: Wire>(bytes: &[u8]) -> Result<T, WireError> {
    Ok(T::from_form(postcard::from_bytes_exact(bytes)?))
}

/// A fuzz target. Returns whether the bytes are one of the peers' messages.
///
/// # Panics
/// Panics if an accepted message does not survive being encoded and decoded again.
#[doc(hidden)]
#[must_use]
pub fn fuzz_peer_message(input: &[u8]) -> bool {
    use epoch_core::NodeId;
    use openraft::raft::{VoteRequest, VoteResponse};

    use crate::type_config::{AppendRequest, AppendResponse};
    use crate::types::{DiskPosition, RaftSnapshotMeta, Vote};

    fn accepts<T: Wire>(input: &[u8]) -> bool {
        let again = |bytes: &[u8]| decode::<T>(bytes).and_then(|value| encode(&value)).ok();
        let once = again(input);
        assert_eq!(once.as_deref().and_then(again), once);
        once.is_some()
    }
    accepts::<AppendRequest>(input)
        | accepts::<AppendResponse>(input)
        | accepts::<VoteRequest<NodeId>>(input)
        | accepts::<VoteResponse<NodeId>>(input)
        | accepts::<(Vote, RaftSnapshotMeta)>(input)
        | accepts::<DiskPosition>(input)
}
