//! Operating the cluster: status, leader transfer, format raise, audit and backup.

use std::io;

use bytes::Bytes;
use epoch_core::{NodeId, Reason};
use epoch_proto::v1;
use epochd_consensus::{NoSuccessor, blocking};
use epochd_machine::Format;
use epochd_machine::commands::{RaiseFormat, TransferLeader};
use epochd_node::BACKUPS_MAX;
use futures::{Stream, StreamExt as _};
use tokio_stream::wrappers::ReceiverStream;

use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::reply::ReplyStream;
use crate::fields::{page, parse};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

/// How many chunks of a backup are read before the connection is ready to send them. A chunk has 256
/// KiB.
const BACKUP_READ_AHEAD: usize = 4;
/// How many times the leader polls the voters for a successor before it gives up.
const SUCCESSOR_ASKS: u32 = 4;

impl Api {
    /// Reports this node's status. The call is never forwarded, so that an operator sees each
    /// node's own view.
    ///
    /// A status request from a peer asks for the read index, so that the peer can [catch
    /// up](epochd_node::reads::catch_up). The peer needs no permission, because it receives the
    /// whole log anyway.
    pub(crate) async fn status(&self, _request: v1::StatusRequest) -> Result<v1::StatusResponse> {
        if self.forwarded {
            return Ok(v1::StatusResponse {
                applied: self.node.read_index().await?,
                // A follower of 0.2.0 checks this field.
                leader: Some(self.node.id),
                ..v1::StatusResponse::default()
            });
        }
        let admitted = self.admit_locally(rpcs::STATUS, AccessTarget::Nothing);
        Ok(self.node.status(admitted.await?.as_ref()))
    }

    /// Waits until this node has applied every write that the cluster has acknowledged.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        self.node.catch_up().await.map_err(|why| {
            let message = format!("this node may lack acknowledged writes: {why}");
            ApiError::new(why.reason(), message)
        })
    }

    /// Hands the leadership to `request.node`, or to a suitable voter if that is 0.
    pub(crate) async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse> {
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::TRANSFER_LEADER, AccessTarget::Nothing)?;
        // Without this check, a deposed leader could wrongly answer that no transfer is needed because
        // it is the leader.
        self.confirm_read(rpcs::TRANSFER_LEADER, AccessTarget::Nothing)
            .await?;
        let wanted = (request.node != 0).then_some(request.node);
        let node = self.find_successor(wanted).await?;
        if node == self.node.id {
            return Ok(v1::TransferLeaderResponse {
                leader: node,
                transferred: false,
            });
        }
        // Write the audit record first: after the transfer this node cannot write.
        self.operate(TransferLeader { by, node }).await?;

        Ok(v1::TransferLeaderResponse {
            leader: self.node.consensus.hand_over(node).await?,
            transferred: true,
        })
    }

    /// Finds a voter that can take over the leadership. Tries several times, because a busy voter
    /// may answer late.
    pub(crate) async fn find_successor(
        &self,
        wanted: Option<NodeId>,
    ) -> std::result::Result<NodeId, NoSuccessor> {
        for _ in 1..SUCCESSOR_ASKS {
            if let Ok(node) = self.node.consensus.successor(wanted).await {
                return Ok(node);
            }
        }
        self.node.consensus.successor(wanted).await
    }

    /// Raises the cluster's storage format, provided that every member can read the new one.
    pub(crate) async fn raise_format(
        &self,
        request: v1::RaiseFormatRequest,
    ) -> Result<v1::RaiseFormatResponse> {
        let to = u8::try_from(request.format).ok().filter(|to| *to > 0);
        let to = to.map(Format);
        let to = to.ok_or_else(|| ApiError::field("format", "it is from 1 to 255"))?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::RAISE_FORMAT, AccessTarget::Nothing)?;
        // Asking for a format below the current one is no error, because a set-up script may name a
        // format that is lower than a new cluster's.
        if to < self.node.state.read().format() {
            return Ok(v1::RaiseFormatResponse { raised: false });
        }
        self.check_readable_by_all(to)?;
        let raised = self.operate(RaiseFormat { by, to }).await?;
        Ok(v1::RaiseFormatResponse { raised })
    }

    /// Checks that every member has recently reported that it can read `format`. A node that cannot
    /// read it would stop when it reaches the raise in the log.
    fn check_readable_by_all(&self, format: Format) -> Result<()> {
        let consensus = &self.node.consensus;
        let members = consensus.view_now().members;
        let cannot = consensus.cannot_read(format, members.into_keys());
        if cannot.is_empty() {
            return Ok(());
        }
        let cannot = cannot.into_iter().map(|(node, readable)| match readable {
            Some(readable) => format!("node {node} reads {readable}"),
            None => format!("node {node} is unreachable"),
        });
        let cannot: Vec<_> = cannot.collect();
        let why = format!(
            "not every node can read format {format}: {}; start or upgrade those nodes first",
            cannot.join(", ")
        );
        Err(ApiError::new(Reason::NotReady, why))
    }

    /// Lists audit records. Each node keeps its own denials, so a request for denials is answered by
    /// this node. Operators' actions are replicated, so a request for them is answered by the leader.
    pub(crate) async fn audit(&self, request: v1::AuditRequest) -> Result<v1::AuditResponse> {
        let limit = parse::rows("limit", request.limit)?;
        let before = page::decode(request.page.as_deref())?;
        self.reserve_large_reply().await?;
        let (records, more): (Vec<v1::AuditRecord>, bool) = if request.denials {
            self.admit_locally(rpcs::AUDIT, AccessTarget::Nothing)
                .await?;
            let (denials, more) = self.node.denials.latest(before, limit);
            let records = denials.into_iter().map(|denial| v1::AuditRecord {
                number: denial.number,
                time_ms: denial.time_ms,
                principal: denial.principal.map(|principal| principal.to_string()),
                action: denial.call.to_owned(),
                target: denial.target,
                result: denial.reason.to_string(),
            });
            (records.collect(), more)
        } else {
            forward_unless_leader!(self, request);
            self.admit(rpcs::AUDIT, AccessTarget::Nothing)?;
            self.confirm_read(rpcs::AUDIT, AccessTarget::Nothing)
                .await?;
            let state = self.node.state.read();
            let page = state.audit(before, limit);
            let more = page.next.is_some();
            let records = page.items.into_iter().map(|record| v1::AuditRecord {
                number: record.number,
                time_ms: record.time_ms,
                principal: record.principal.as_ref().map(ToString::to_string),
                action: record.action.as_str().to_owned(),
                target: record.target.as_str().to_owned(),
                result: record
                    .refused
                    .map_or_else(|| "ok".to_owned(), |reason| reason.to_string()),
            });
            (records.collect(), more)
        };
        let last = records.last().filter(|_| more);
        Ok(v1::AuditResponse {
            next_page: last.map(|record| page::encode(&record.number)),
            records,
        })
    }

    /// Returns the size and the bytes of a snapshot with everything that was acknowledged before
    /// the call. Any node can answer, once it has caught up with the leader. With `stale`, the node
    /// sends its current state without catching up: after the loss of a majority, that may be the
    /// best state left.
    pub(crate) async fn backup(
        &self,
        request: v1::BackupRequest,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes>> + use<>)> {
        self.admit_current(rpcs::BACKUP, AccessTarget::Nothing, request.stale)
            .await?;
        let Some(place) = self.node.quotas.backups.try_acquire(None) else {
            let why = format!("this node is sending {BACKUPS_MAX} backups already");
            return Err(ApiError::new(Reason::Overloaded, why));
        };
        let stored = self.node.consensus.backup().await?;
        let opened = blocking(move || stored.chunks()).await;
        let mut chunks = opened
            .map_err(io::Error::other)
            .flatten()
            .map_err(|error| {
                let why = format!("the snapshot was replaced meanwhile: {error}");
                ApiError::new(Reason::Overloaded, why)
            })?;
        let total_bytes = chunks.total_bytes();
        let (sender, receiver) = tokio::sync::mpsc::channel(BACKUP_READ_AHEAD);
        // This task reads chunks ahead, and stops early if the caller disconnects.
        tokio::spawn(async move {
            let _place = place;
            while let Ok((Some(chunk), rest)) = blocking(move || (chunks.next(), chunks)).await
                && sender.send(chunk).await.is_ok()
            {
                chunks = rest;
            }
        });
        let api = self.clone();
        let chunks = ReceiverStream::new(receiver).map(move |chunk| {
            // The permission may have been revoked meanwhile, or the token may have expired.
            api.readmit(rpcs::BACKUP, AccessTarget::Nothing)?;
            chunk.map_err(|error| ApiError::new(Reason::Internal, error))
        });
        Ok((total_bytes, chunks))
    }

    /// The gRPC form of [`backup`](Self::backup).
    pub(crate) async fn backup_stream(
        &self,
        request: v1::BackupRequest,
    ) -> Result<ReplyStream<v1::BackupResponse>> {
        let (total_bytes, chunks) = self.backup(request).await?;
        Ok(Box::pin(chunks.map(move |chunk| match chunk {
            Ok(data) => Ok(v1::BackupResponse {
                data: data.into(),
                total_bytes,
            }),
            Err(error) => Err(error.into()),
        })))
    }
}
