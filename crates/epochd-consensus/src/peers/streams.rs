//! Sends frequent calls to peers on streams that stay open. A new HTTP/2 stream for each append,
//! heartbeat or ping would cost both nodes more than the message itself.
//!
//! Invariant: a call owns its stream until it is answered, and a cancelled call drops it. Replies
//! carry no request id, so on a shared stream a call could take the reply to an earlier one. A
//! heartbeat would also wait behind an append's flush.

use std::collections::BTreeMap;

use epoch_core::NodeId;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Response, Status, Streaming};

/// The most idle streams that are kept for one peer: enough for the heartbeats in flight during the
/// longest round trip, plus an append.
const IDLE_MAX: usize = 6;

/// The open streams of one method, to all peers.
#[derive(Debug, Default)]
pub struct PeerStreams<Req, Res>(Mutex<BTreeMap<NodeId, StreamPool<Req, Res>>>);

#[derive(Debug)]
struct StreamPool<Req, Res> {
    address: String,
    /// The streams on which no reply is outstanding.
    #[expect(clippy::vec_box, reason = "each call moves one out and back")]
    idle: Vec<Box<OpenStream<Req, Res>>>,
}

#[derive(Debug)]
struct OpenStream<Req, Res> {
    requests: mpsc::UnboundedSender<Req>,
    replies: Streaming<Res>,
}

impl<Req: Clone, Res> PeerStreams<Req, Res> {
    /// Sends a request and returns the reply. The peer may receive the request twice. `open` calls the
    /// streaming method.
    pub async fn send<Opening>(
        &self,
        peer: (NodeId, &str),
        request: Req,
        open: impl FnOnce(UnboundedReceiverStream<Req>) -> Opening,
    ) -> Result<Res, Status>
    where
        Opening: Future<Output = Result<Response<Streaming<Res>>, Status>>,
    {
        let idle = self.with_pool(peer, |pool| pool.idle.pop());
        // If a reused stream fails, open a new one: it may have broken long ago, so its failure
        // says nothing about the peer.
        if let Some(stream) = idle
            && stream.requests.send(request.clone()).is_ok()
            && let Ok(reply) = self.reply(peer, stream).await
        {
            return Ok(reply);
        }
        let (requests, unsent) = mpsc::unbounded_channel();
        // Queue the request first. It then goes out with the headers, so a new stream costs no
        // extra round trip.
        drop(requests.send(request));
        let replies = Box::pin(open(unsent.into())).await?.into_inner();
        self.reply(peer, Box::new(OpenStream { requests, replies }))
            .await
    }

    async fn reply(
        &self,
        peer: (NodeId, &str),
        mut stream: Box<OpenStream<Req, Res>>,
    ) -> Result<Res, Status> {
        let reply = stream.replies.message().await?;
        let reply = reply.ok_or_else(|| Status::unavailable("the peer is stopping"))?;
        self.with_pool(peer, |pool| {
            if pool.idle.len() < IDLE_MAX {
                pool.idle.push(stream);
            }
        });
        Ok(reply)
    }

    fn with_pool<T>(
        &self,
        (node, address): (NodeId, &str),
        work: impl FnOnce(&mut StreamPool<Req, Res>) -> T,
    ) -> T {
        let mut peers = self.0.lock();
        // Drop the streams to a node's old address, where its old process may still answer.
        peers.retain(|id, pool| *id != node || pool.address == address);
        work(peers.entry(node).or_insert_with(|| StreamPool {
            address: address.to_owned(),
            idle: Vec::new(),
        }))
    }
}
