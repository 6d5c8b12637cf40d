//! Sends a snapshot: from the leader to a follower, or to a peer that fetches it.
//!
//! The leader sends chunks. Each is one call, whose answer says how much of the file the follower
//! has. So an interrupted transfer resumes where it stopped, even if openraft restarts it.
//!
//! Invariant: the leadership is checked before each chunk, and again before the final answer counts.
//! That answer acknowledges entries, just as the answer to an append does, so the invariant in
//! `link.rs` applies.

use epoch_core::NodeId;
use epoch_proto::raft::{Envelope, SnapshotChunk, SnapshotPart, SnapshotProgress, snapshot_part};
use futures::stream::BoxStream;
use openraft::raft::SnapshotResponse;
use openraft::storage::Snapshot;
use tonic::{Code, Status};

use crate::peers::link::{PeerCallError, PeerLink};
use crate::peers::network::Traffic;
use crate::storage::stored_snapshot::StoredSnapshot;
use crate::timing::{INSTALL_PROGRESS_INTERVAL, RESEND_AFTER, RESUME_WITHIN};
use crate::type_config::TypeConfig;
use crate::types::{ProcessId, RaftSnapshotMeta, Vote};
use crate::{clock, wire};

pub(crate) type SnapshotParts = BoxStream<'static, Result<SnapshotPart, Status>>;

impl PeerLink {
    /// Sends a snapshot, and returns once the peer has installed it.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
    ) -> Result<SnapshotResponse<NodeId>, PeerCallError> {
        let body = wire::encode(&(vote, snapshot.meta.clone()))?;
        let stored = (*snapshot.snapshot).clone();
        let mut chunks = blocking(move || stored.chunks()).await??;
        let file_bytes = chunks.total_bytes();
        let mut received = 0;
        let mut last_answered = clock::boot();
        loop {
            self.check_may_send()?;
            self.check_may_lead(&vote)?;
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
                    let answer = progress.answer;
                    let process = ProcessId(progress.process);
                    return self.record_install(vote, &snapshot.meta, &answer, process);
                }
                Ok(progress) => {
                    last_answered = clock::boot();
                    if progress.received > received {
                        self.peers.progress.record(self.target);
                    }
                    received = progress.received;
                }
                Err(PeerCallError::Status(status))
                    if may_resume(&status) && clock::boot() < last_answered + RESUME_WITHIN =>
                {
                    tokio::time::sleep(RESEND_AFTER).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn send_chunk(&self, chunk: SnapshotChunk) -> Result<SnapshotProgress, PeerCallError> {
        let mut client = self.client(Traffic::Bulk)?;
        let is_last = chunk.offset + chunk.data.len() as u64 == chunk.file_bytes;
        let mut sending = std::pin::pin!(client.send_snapshot(chunk));
        loop {
            match tokio::time::timeout(INSTALL_PROGRESS_INTERVAL, &mut sending).await {
                Ok(answer) => return Ok(answer.map_err(Box::new)?.into_inner()),
                // The answer to the last chunk waits for the install, which may take long.
                Err(_elapsed) if is_last && self.protocol().is_working(self.target) => {
                    self.peers.progress.record(self.target);
                }
                Err(_elapsed) => {}
            }
        }
    }

    /// Records the answer to a snapshot, if this node still leads.
    fn record_install(
        &self,
        vote: Vote,
        meta: &RaftSnapshotMeta,
        answer: &[u8],
        process: ProcessId,
    ) -> Result<SnapshotResponse<NodeId>, PeerCallError> {
        let response: SnapshotResponse<NodeId> = wire::decode(answer)?;
        if response.vote.leader_id() == vote.leader_id() {
            self.protocol().rollback.record(
                self.target,
                process,
                *vote.leader_id(),
                meta.last_log_id,
            )?;
            self.check_may_lead(&vote)?;
        } else {
            self.protocol().rollback.admit(self.target, process)?;
        }
        Ok(SnapshotResponse {
            vote: self.sanitize_vote(response.vote),
        })
    }
}

/// Whether a call may have failed only because of the connection.
fn may_resume(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
    )
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, PeerCallError> {
    let done = crate::os::blocking(work).await;
    done.map_err(|_ended| PeerCallError::Cancelled)
}

/// Streams `head`, then the snapshot's file, to a peer that fetches it.
pub(crate) fn stream_parts(head: Envelope, stored: StoredSnapshot) -> SnapshotParts {
    let (parts, receiver) = tokio::sync::mpsc::channel(4);
    tokio::spawn(async move {
        // `send` returns false once the peer has gone away.
        let send = async |part| {
            parts
                .send(Ok(SnapshotPart { part: Some(part) }))
                .await
                .is_ok()
        };
        let send_file = async {
            let mut chunks = blocking(move || stored.chunks()).await??;
            loop {
                let (data, rest) = blocking(move || (chunks.next(), chunks)).await?;
                chunks = rest;
                let Some(data) = data else { break };
                if !send(snapshot_part::Part::Data(data?)).await {
                    break;
                }
            }
            Ok::<(), PeerCallError>(())
        };
        if send(snapshot_part::Part::Envelope(head)).await
            && let Err(error) = send_file.await
        {
            let error = epoch_core::error_chain(&error);
            tracing::warn!(error, "a snapshot was not sent");
            drop(parts.send(Err(Status::internal(error))).await);
        }
    });
    Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver))
}
