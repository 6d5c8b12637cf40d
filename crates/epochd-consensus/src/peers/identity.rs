//! The envelope of every peer message: who sends it, and whom it is for.
//!
//! Invariant: a message is accepted only if it names this cluster, incarnation, group and node, and
//! its sender is the node in the connection's TLS certificate. Otherwise one node could vote in the
//! name of others, or a node from before a restore could write into the restored cluster's log.

use bytes::Bytes;
use epoch_core::{ClusterId, Incarnation, NodeId};
use epoch_proto::raft::Envelope;
use tonic::{Request, Status};

use crate::types::ProcessId;

/// The authenticated node at the other end of a connection. The peer listener adds it to the
/// extensions of each request.
#[derive(Debug, Clone, Copy)]
pub struct Sender(pub NodeId);

/// This process, as its messages identify it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeIdentity {
    pub(crate) cluster_id: ClusterId,
    pub(crate) incarnation: Incarnation,
    pub(crate) group: u32,
    pub(crate) me: NodeId,
    pub(crate) process: ProcessId,
}

impl NodeIdentity {
    pub(crate) fn envelope(&self, to: NodeId, body: Bytes) -> Envelope {
        Envelope {
            cluster_id: Bytes::copy_from_slice(self.cluster_id.0.as_bytes()),
            incarnation: Bytes::copy_from_slice(self.incarnation.0.as_bytes()),
            group: self.group,
            from: self.me,
            to,
            body,
            process: self.process.0,
        }
    }

    /// Checks that an envelope is for this node, and that its sender is the node in the
    /// connection's certificate.
    pub(crate) fn check_from<'a, T>(
        &self,
        request: &Request<T>,
        envelope: impl Into<Option<&'a Envelope>>,
    ) -> Result<&'a Envelope, Status> {
        let envelope = envelope
            .into()
            .ok_or_else(|| Status::invalid_argument("no envelope"))?;
        self.check(envelope)?;
        match request.extensions().get::<Sender>() {
            Some(sender) if sender.0 == envelope.from => Ok(envelope),
            Some(_) | None => Err(Status::permission_denied(
                "the message's sender is not the node in the connection's certificate",
            )),
        }
    }

    /// Checks that an envelope is for this node, and from another node of its cluster.
    pub(crate) fn check(&self, envelope: &Envelope) -> Result<(), Status> {
        let why = if *envelope.cluster_id != *self.cluster_id.0.as_bytes() {
            "this node is of another cluster"
        } else if *envelope.incarnation != *self.incarnation.0.as_bytes() {
            "this node is of another incarnation"
        } else if envelope.group != self.group {
            "this node is of another group"
        } else if envelope.to != self.me {
            "this node has another node id"
        } else if envelope.from == self.me {
            "another process runs under this node's id"
        } else {
            return Ok(());
        };
        Err(Status::permission_denied(why))
    }
}
