//! Snapshots on their way from the leader to a follower, chunk by chunk.
//!
//! Each chunk is a call of its own, and its answer says how much of the file the follower has. So a
//! transfer that was cut off continues where it ended, also when the consensus library begins it
//! again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_proto::raft::{SnapshotChunk, SnapshotPart, SnapshotProgress, snapshot_part};
use openraft::raft::{AppendEntriesResponse, SnapshotResponse};
use openraft::storage::Snapshot;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::network::Line;
use super::peer_link::{CallError, PeerLink, heartbeat};
use super::peer_service::{PeerServer, ReceiveError, encode, raft_status, stored_or_stop};
use super::snapshots::{Incoming, StoredSnapshot};
use super::types::{LogId, ProcessId, SnapshotMeta, TypeConfig, Vote};
use crate::clock;

/// A transfer that is cut off is resumed for so long. After that the consensus library begins it
/// again, with the newest snapshot there is then.
const RESUME_WITHIN: Duration = Duration::from_secs(10);
const RESUME_AFTER: Duration = Duration::from_millis(60);
/// While a follower installs a snapshot, it is taken for advancing so often.
const INSTALLING_FOR: Duration = Duration::from_secs(1);

impl PeerLink {
    /// Sends a snapshot, and returns once the peer has installed it.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
    ) -> Result<SnapshotResponse<NodeId>, CallError> {
        let _sending = self.contact().sending(self.target);
        let body = Bytes::from(postcard::to_stdvec(&(vote, &snapshot.meta))?);
        let stored = (*snapshot.snapshot).clone();
        let mut chunks = blocking(move || stored.chunks()).await??;
        let file_bytes = chunks.total_bytes();
        let (mut received, mut answered) = (0, clock::boot());
        loop {
            self.reachable()?;
            self.speaking(&vote)?;
            let (read, data) = blocking(move || {
                chunks.seek(received);
                let data = chunks.next().transpose();
                (chunks, data)
            })
            .await?;
            chunks = read;
            let chunk = SnapshotChunk {
                envelope: Some(self.envelope(body.clone())),
                file_bytes,
                offset: received,
                data: data?.unwrap_or_default(),
            };
            match self.send_chunk(chunk).await {
                Ok(progress) if !progress.answer.is_empty() => {
                    return self.installed(vote, &snapshot.meta, &progress).await;
                }
                Ok(progress) => {
                    answered = clock::boot();
                    if progress.received > received {
                        self.contact().advanced(self.target);
                    }
                    received = progress.received;
                }
                Err(CallError::Status(status)) if status.code() == Code::Unimplemented => {
                    return self.stream_snapshot(vote, snapshot).await;
                }
                Err(CallError::Status(status))
                    if may_resume(&status) && clock::boot() < answered + RESUME_WITHIN =>
                {
                    tokio::time::sleep(RESUME_AFTER).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn send_chunk(&self, chunk: SnapshotChunk) -> Result<SnapshotProgress, CallError> {
        let mut client = self.client(Line::Bulk)?;
        let is_last = chunk.offset + chunk.data.len() as u64 == chunk.file_bytes;
        let mut sending = std::pin::pin!(client.send_snapshot(chunk));
        loop {
            match tokio::time::timeout(INSTALLING_FOR, &mut sending).await {
                Ok(answer) => return Ok(answer.map_err(Box::new)?.into_inner()),
                Err(_elapsed) if is_last => self.contact().advanced(self.target),
                Err(_elapsed) => {}
            }
        }
    }

    /// Takes in the answer to a snapshot, after one more question: by now the peer may have lost it.
    async fn installed(
        &self,
        vote: Vote,
        meta: &SnapshotMeta,
        progress: &SnapshotProgress,
    ) -> Result<SnapshotResponse<NodeId>, CallError> {
        let response: SnapshotResponse<NodeId> = postcard::from_bytes(&progress.answer)?;
        let process = ProcessId(progress.process);
        let memory = self.contact().memory();
        if response.vote.leader_id() == vote.leader_id() {
            memory.record(self.target, process, *vote.leader_id(), meta.last_log_id)?;
            let has_it = self.append(heartbeat(vote, meta.last_log_id)).await?;
            if matches!(has_it, AppendEntriesResponse::Conflict) {
                return Err(CallError::Late);
            }
        } else {
            memory.admit(self.target, process)?;
        }
        Ok(SnapshotResponse {
            vote: self.received(response.vote),
        })
    }

    /// The same in one call, for a peer of the first release.
    async fn stream_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
    ) -> Result<SnapshotResponse<NodeId>, CallError> {
        let body = Bytes::from(postcard::to_stdvec(&(vote, &snapshot.meta))?);
        let first = snapshot_part::Part::Envelope(self.envelope(body));
        let (parts, receiver) = tokio::sync::mpsc::channel(4);
        let link = self.clone();
        let reading = tokio::task::spawn_blocking(move || -> Result<(), CallError> {
            let send = |part| {
                let part = SnapshotPart { part: Some(part) };
                let gone = |_| CallError::Cancelled;
                parts.blocking_send(part).map_err(gone)
            };
            send(first)?;
            for data in snapshot.snapshot.chunks()? {
                link.speaking(&vote)?;
                send(snapshot_part::Part::Data(data?))?;
                link.contact().advanced(link.target);
            }
            Ok(())
        });
        let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let answer = self.client(Line::Bulk)?.install_snapshot(stream).await;
        // A reading that failed says more than the stream it cut off.
        if let Ok(Err(error @ (CallError::Snapshot(_) | CallError::Silent))) = reading.await {
            return Err(error);
        }
        let reply = answer.map_err(Box::new)?.into_inner();
        let progress = SnapshotProgress {
            received: 0,
            answer: reply.body,
            process: reply.process,
        };
        self.installed(vote, &snapshot.meta, &progress).await
    }
}

/// Whether a call may have failed for the connection's sake only.
fn may_resume(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
    )
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CallError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_ended| CallError::Cancelled)
}

/// The snapshot that this node is being sent: one at most. A partial one is kept so that its
/// transfer can resume. It is discarded when another one begins, or the node catches up by the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Arriving(Arc<tokio::sync::Mutex<Option<Partial>>>);

#[derive(Debug)]
struct Partial {
    from: NodeId,
    meta: SnapshotMeta,
    file_bytes: u64,
    received: u64,
    incoming: Incoming,
    _discarding: AbortOnDropHandle<()>,
}

impl PeerServer {
    /// Takes in a chunk; installs the snapshot with the last one.
    pub(super) async fn take_chunk(
        &self,
        from: NodeId,
        (vote, meta): (Vote, SnapshotMeta),
        chunk: SnapshotChunk,
    ) -> Result<SnapshotProgress, Status> {
        // Held until the snapshot is installed: whoever sends the last chunk again hears of that.
        let mut arriving = self.arriving.0.lock().await;
        let (known, applied) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            (metrics.vote, metrics.last_applied)
        };
        if known > vote || applied >= meta.last_log_id {
            *arriving = None;
            let vote = if known > vote { known } else { vote };
            return self.progress(chunk.file_bytes, Some(&SnapshotResponse::new(vote)));
        }
        let is_same = |partial: &Partial| {
            partial.from == from && partial.meta == meta && partial.file_bytes == chunk.file_bytes
        };
        let mut partial = match arriving.take().filter(is_same) {
            Some(partial) => partial,
            None => {
                let (node, bytes) = (self.identity.me, chunk.file_bytes);
                tracing::info!(node, from, bytes, "receiving a snapshot");
                Partial {
                    _discarding: self.discard_when_overtaken(meta.last_log_id),
                    from,
                    meta,
                    file_bytes: chunk.file_bytes,
                    received: 0,
                    incoming: stored_or_stop(self.snapshots.receive().map_err(ReceiveError::from))?,
                }
            }
        };
        if chunk.offset == partial.received && !chunk.data.is_empty() {
            partial = stored_or_stop(partial.push(chunk.data).await)?;
        }
        if partial.received < partial.file_bytes {
            let received = partial.received;
            *arriving = Some(partial);
            return self.progress(received, None);
        }
        let file_bytes = partial.file_bytes;
        let meta = partial.meta.clone();
        tracing::info!(node = self.identity.me, from, "snapshot received");
        let snapshot = Snapshot {
            meta,
            snapshot: Box::new(stored_or_stop(partial.finish().await)?),
        };
        let installed = self.raft.install_full_snapshot(vote, snapshot).await;
        let response = installed.map_err(|error| raft_status(&error))?;
        self.progress(file_bytes, Some(&response))
    }

    /// Frees the file and the memory of a partial snapshot that ends at `last`, once this node has
    /// applied as much: the next leader may send its log instead.
    fn discard_when_overtaken(&self, last: Option<LogId>) -> AbortOnDropHandle<()> {
        let (mut metrics, arriving) = (self.raft.metrics(), self.arriving.clone());
        AbortOnDropHandle::new(tokio::spawn(async move {
            // An error means that the node shuts down.
            drop(metrics.wait_for(|now| now.last_applied >= last).await);
            let mut arriving = arriving.0.lock().await;
            arriving.take_if(|partial| partial.meta.last_log_id == last);
        }))
    }

    fn progress(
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

impl Partial {
    async fn push(mut self, data: Bytes) -> Result<Self, ReceiveError> {
        let pushing = tokio::task::spawn_blocking(move || {
            self.incoming.push(&data)?;
            self.received += data.len() as u64;
            Ok::<_, ReceiveError>(self)
        });
        pushing.await.map_err(ended)?
    }

    /// Checks every byte, and makes it durable.
    async fn finish(self) -> Result<StoredSnapshot, ReceiveError> {
        let finishing = tokio::task::spawn_blocking(move || self.incoming.finish(&self.meta));
        Ok(finishing.await.map_err(ended)??)
    }
}

fn ended(error: tokio::task::JoinError) -> Status {
    Status::cancelled(error.to_string())
}

#[cfg(test)]
mod tests {
    use openraft::{Entry, EntryPayload};

    use super::super::test_node::TestNode;
    use super::super::types::LeaderId;
    use super::*;

    #[tokio::test]
    async fn a_partial_snapshot_is_discarded_once_the_log_has_overtaken_it() {
        let (leader, follower) = (TestNode::start(1).await, TestNode::start(2).await);
        leader.ping(&follower).await;
        leader.ping(&follower).await;
        follower.quiet_second_over().await;
        let address = follower.addresses.peer.clone();
        let link = PeerLink::new(leader.consensus.peers.clone(), follower.id, address);
        let vote = Vote::new_committed(2, leader.id);
        let log_id = |index| LogId::new(LeaderId::new(2, leader.id), index);
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(5)),
            ..SnapshotMeta::default()
        };
        let body = postcard::to_stdvec(&(vote, &meta)).unwrap();
        let chunk = SnapshotChunk {
            envelope: Some(link.envelope(body.into())),
            file_bytes: 100,
            offset: 0,
            data: Bytes::from_static(b"EPOCH"),
        };
        assert_eq!(link.send_chunk(chunk).await.unwrap().received, 5);
        let arriving = &follower.consensus.arriving.0;
        assert!(arriving.lock().await.is_some());

        let mut append = heartbeat(vote, None);
        append.leader_commit = meta.last_log_id;
        append.entries.extend((0..=5).map(|index| Entry {
            log_id: log_id(index),
            payload: EntryPayload::Blank,
        }));
        let raft = &follower.consensus.raft;
        assert!(raft.append_entries(append).await.unwrap().is_success());
        let discarded = async {
            while arriving.lock().await.is_some() {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(60), discarded).await;
        waited.expect("it is still kept");
    }
}
