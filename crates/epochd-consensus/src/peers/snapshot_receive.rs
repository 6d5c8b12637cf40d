//! Receives a snapshot: in chunks from the leader, or as a stream that this node has fetched.
//!
//! Invariant: a snapshot is verified and on disk before openraft learns of it. openraft then purges
//! the log and acknowledges the snapshot, so a damaged or unflushed file would lose committed
//! entries.

use bytes::Bytes;
use epoch_core::{NodeId, error_chain};
use epoch_proto::raft::{SnapshotChunk, SnapshotPart, SnapshotProgress, snapshot_part};
use epochd_machine::Unreadable;
use epochd_store::snapshot::WriteSnapshotError;
use openraft::raft::SnapshotResponse;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

use crate::peers::grpc_status::{encode, raft_status};
use crate::peers::snapshot_inbox::PartialSnapshot;
use crate::storage::snapshots::{IncomingSnapshot, SnapshotError, SnapshotStore};
use crate::storage::stored_snapshot::StoredSnapshot;
use crate::types::{LogId, RaftSnapshotMeta, Vote};
use crate::{Consensus, os};

impl Consensus {
    /// Stores a chunk, and installs the snapshot after the last one.
    pub(crate) async fn handle_chunk(
        &self,
        from: NodeId,
        (vote, meta): (Vote, RaftSnapshotMeta),
        chunk: SnapshotChunk,
    ) -> Result<SnapshotProgress, Status> {
        // Hold the lock until the snapshot is installed, so that a resent last chunk waits for the
        // install's answer.
        let mut inbox = self.inbox.0.lock().await;
        let (own_vote, applied) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            (metrics.vote, metrics.last_applied)
        };
        // The sender is deposed, or this node no longer needs the snapshot: end the transfer.
        if own_vote > vote || applied >= meta.last_log_id {
            *inbox = None;
            let vote = if own_vote > vote { own_vote } else { vote };
            return self.chunk_answer(chunk.file_bytes, Some(&SnapshotResponse::new(vote)));
        }
        let is_same = |partial: &PartialSnapshot| {
            partial.from == from && partial.meta == meta && partial.file_bytes == chunk.file_bytes
        };
        let mut partial = match inbox.take().filter(is_same) {
            Some(partial) => partial,
            None => {
                let node = self.identity.me;
                let bytes = chunk.file_bytes;
                tracing::info!(node, from, bytes, "receiving a snapshot");
                PartialSnapshot {
                    _discarding: self.discard_when_overtaken(meta.last_log_id),
                    from,
                    meta,
                    file_bytes: chunk.file_bytes,
                    received: 0,
                    incoming: self.stored_or_stop(begin(&self.snapshots).await)?,
                }
            }
        };
        if chunk.offset == partial.received && !chunk.data.is_empty() {
            partial.received += chunk.data.len() as u64;
            let pushed = push(&self.snapshots, partial.incoming, chunk.data).await;
            partial.incoming = self.stored_or_stop(pushed)?;
        }
        if partial.received < partial.file_bytes {
            let received = partial.received;
            *inbox = Some(partial);
            return self.chunk_answer(received, None);
        }
        tracing::info!(node = self.identity.me, from, "snapshot received");
        let finished = finish(&self.snapshots, partial.incoming, partial.meta).await;
        let stored = self.stored_or_stop(finished)?;
        let installed = self.raft.install_full_snapshot(vote, stored.into()).await;
        let response = installed.map_err(raft_status)?;
        self.chunk_answer(partial.file_bytes, Some(&response))
    }

    /// Stops the process if this node cannot store or read a leader's snapshot: the leader would
    /// resend it forever.
    fn stored_or_stop<T>(&self, received: Result<T, ReceiveError>) -> Result<T, Status> {
        match received {
            Err(why @ ReceiveError::Disk(_)) => self
                .host
                .stop(&format!("a peer's snapshot cannot be stored: {why}")),
            Err(ReceiveError::Format(unreadable)) => self.host.stop(&unreadable.to_string()),
            received => Ok(received?),
        }
    }

    /// Frees the file and the memory of a partial snapshot that ends at `last`, once this node has
    /// applied the log up to `last`. That can happen because the next leader may send log entries
    /// instead of the snapshot.
    fn discard_when_overtaken(&self, last: Option<LogId>) -> AbortOnDropHandle<()> {
        let mut metrics = self.raft.metrics();
        let inbox = self.inbox.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            // An error means that the node is shutting down.
            drop(metrics.wait_for(|now| now.last_applied >= last).await);
            let mut inbox = inbox.0.lock().await;
            inbox.take_if(|partial| partial.meta.last_log_id == last);
        }))
    }

    fn chunk_answer(
        &self,
        received: u64,
        answer: Option<&SnapshotResponse<NodeId>>,
    ) -> Result<SnapshotProgress, Status> {
        Ok(SnapshotProgress {
            received,
            answer: answer.map(encode).transpose()?.unwrap_or_default(),
            process: self.identity.process.0,
        })
    }
}

/// Receives a fetched snapshot, whose file arrives as one stream.
pub(crate) async fn receive(
    snapshots: &SnapshotStore,
    meta: RaftSnapshotMeta,
    mut parts: Streaming<SnapshotPart>,
) -> Result<StoredSnapshot, ReceiveError> {
    let mut incoming = begin(snapshots).await?;
    while let Some(part) = parts.message().await? {
        let Some(snapshot_part::Part::Data(data)) = part.part else {
            let why = "an envelope in the middle of a snapshot";
            return Err(Status::invalid_argument(why).into());
        };
        incoming = push(snapshots, incoming, data).await?;
    }
    finish(snapshots, incoming, meta).await
}

async fn begin(snapshots: &SnapshotStore) -> Result<IncomingSnapshot, ReceiveError> {
    let store = snapshots.clone();
    let beginning = os::flushing(snapshots.timed(move || store.receive()));
    Ok(beginning.await.map_err(cancelled)??)
}

async fn push(
    snapshots: &SnapshotStore,
    mut incoming: IncomingSnapshot,
    data: Bytes,
) -> Result<IncomingSnapshot, ReceiveError> {
    let pushing = os::blocking(snapshots.timed(move || incoming.push(&data).map(|()| incoming)));
    Ok(pushing.await.map_err(cancelled)??)
}

async fn finish(
    snapshots: &SnapshotStore,
    incoming: IncomingSnapshot,
    meta: RaftSnapshotMeta,
) -> Result<StoredSnapshot, ReceiveError> {
    let finishing = os::flushing(snapshots.timed(move || incoming.finish(&meta)));
    Ok(finishing.await.map_err(cancelled)??)
}

fn cancelled(error: JoinError) -> Status {
    Status::cancelled(error.to_string())
}

/// Why a snapshot was not received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    /// This node's own disk failed.
    #[error("{}", error_chain(.0))]
    Disk(SnapshotError),
    /// This version cannot read the snapshot's format.
    #[error(transparent)]
    Format(Unreadable),
    /// The snapshot did not arrive, or arrived damaged.
    #[error("{}", .0.message())]
    Transfer(#[from] Status),
}

impl From<SnapshotError> for ReceiveError {
    fn from(error: SnapshotError) -> Self {
        if let Some(unreadable) = Unreadable::behind(&error) {
            return Self::Format(unreadable);
        }
        match error {
            SnapshotError::Write(WriteSnapshotError::Io { .. } | WriteSnapshotError::Folder(_)) => {
                Self::Disk(error)
            }
            SnapshotError::Write(_) | SnapshotError::Read(_) | SnapshotError::Meta(_) => {
                Self::Transfer(Status::data_loss(error_chain(&error)))
            }
        }
    }
}

impl From<ReceiveError> for Status {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Disk(_) => Self::internal(error.to_string()),
            ReceiveError::Format(unreadable) => Self::failed_precondition(unreadable.to_string()),
            ReceiveError::Transfer(status) => status,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::peers::network::Traffic;
    use crate::test_node::{TestNode, blank, log_id};
    use crate::type_config::heartbeat;

    #[tokio::test]
    async fn a_partial_snapshot_is_discarded_once_the_log_has_overtaken_it() {
        let (leader, follower) = TestNode::pair().await;
        let link = leader.link_to(&follower);
        let vote = Vote::new_committed(2, 1);
        let meta = RaftSnapshotMeta {
            last_log_id: Some(log_id(2, 5)),
            ..RaftSnapshotMeta::default()
        };
        let chunk = SnapshotChunk {
            envelope: Some(link.envelope(encode(&(vote, meta.clone())).unwrap())),
            file_bytes: 100,
            offset: 0,
            data: Bytes::from_static(b"EPOCH"),
        };
        let answer = link
            .client(Traffic::Bulk)
            .unwrap()
            .send_snapshot(chunk)
            .await;
        assert_eq!(answer.unwrap().get_ref().received, 5);
        let inbox = &follower.consensus.inbox.0;
        assert!(inbox.lock().await.is_some());

        let mut append = heartbeat(vote, None);
        append.leader_commit = meta.last_log_id;
        append.entries.extend((0..=5).map(|index| blank(2, index)));
        let raft = &follower.consensus.raft;
        assert!(raft.append_entries(append).await.unwrap().is_success());
        let discarded = async {
            while inbox.lock().await.is_some() {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(60), discarded).await;
        waited.expect("it is still kept");
    }
}
