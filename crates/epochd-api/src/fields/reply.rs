//! Parts of replies that several handlers use.

use epoch_core::Position;
use epoch_proto::v1;

/// The replies of a streaming gRPC method.
pub(crate) type ReplyStream<T> = futures::stream::BoxStream<'static, tonic::Result<T>>;

pub(crate) fn position(position: Position) -> v1::Position {
    v1::Position {
        group: position.group,
        term: position.term,
        leader: position.leader,
        index: position.index,
        offset: position.offset,
    }
}
