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
use tonic::{Code, Response, Status, Streaming};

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
    /// Whether the peer's version lacks the streaming method.
    lacks_streaming: bool,
}

#[derive(Debug)]
struct OpenStream<Req, Res> {
    requests: mpsc::UnboundedSender<Req>,
    replies: Streaming<Res>,
}

impl<Req: Clone, Res> PeerStreams<Req, Res> {
    /// Sends a request and returns the reply. The peer may receive the request twice. `open` calls the
    /// streaming method, and `single` calls the unary method.
    pub async fn send<C: Clone, Opening, Sending>(
        &self,
        peer: (NodeId, &str),
        client: C,
        request: Req,
        open: impl FnOnce(C, UnboundedReceiverStream<Req>) -> Opening,
        single: impl FnOnce(C, Req) -> Sending,
    ) -> Result<Res, Status>
    where
        Opening: Future<Output = Result<Response<Streaming<Res>>, Status>>,
        Sending: Future<Output = Result<Response<Res>, Status>>,
    {
        let (idle, lacks_streaming) =
            self.with_pool(peer, |pool| (pool.idle.pop(), pool.lacks_streaming));
        // If a reused stream fails, open a new one: it may have broken long ago, so its failure
        // says nothing about the peer.
        if let Some(stream) = idle
            && stream.requests.send(request.clone()).is_ok()
            && let Ok(reply) = self.reply(peer, stream).await
        {
            return Ok(reply);
        }
        if !lacks_streaming {
            let (requests, unsent) = mpsc::unbounded_channel();
            // Queue the request first. It then goes out with the headers, so a new stream costs no
            // extra round trip.
            drop(requests.send(request.clone()));
            match Box::pin(open(client.clone(), unsent.into())).await {
                Err(status) if status.code() == Code::Unimplemented => {}
                opened => {
                    let replies = opened?.into_inner();
                    return self
                        .reply(peer, Box::new(OpenStream { requests, replies }))
                        .await;
                }
            }
        }
        let reply = Box::pin(single(client, request)).await;
        // If the peer is down, try streaming again next time, because it may come back upgraded.
        let is_down = reply
            .as_ref()
            .is_err_and(|status| status.code() == Code::Unavailable);
        self.with_pool(peer, |pool| pool.lacks_streaming = !is_down);
        reply.map(Response::into_inner)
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
            lacks_streaming: false,
        }))
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Uri;
    use epoch_proto::raft::Envelope;
    use epoch_proto::raft::peer_service_client::PeerServiceClient;
    use tonic::service::Routes;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;

    use super::*;

    #[tokio::test]
    async fn a_peer_without_the_stream_is_asked_for_it_once_and_then_gets_single_calls() {
        let (called, mut calls) = mpsc::unbounded_channel();
        let old_peer = axum::Router::new().fallback(move |uri: Uri| {
            let method = uri.path().rsplit('/').next().unwrap().to_owned();
            let status = match method.as_str() {
                "Append" => Status::aborted("the peer's answer"),
                _ => Status::unimplemented(""),
            };
            called.send(method).unwrap();
            std::future::ready(status.into_http::<Body>())
        });
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = format!("http://{}", incoming.local_addr().unwrap());
        let server = Server::builder().add_routes(Routes::from(old_peer));
        tokio::spawn(server.serve_with_incoming(incoming));

        let client = PeerServiceClient::connect(address.clone()).await.unwrap();
        let stream = PeerStreams::default();
        for _ in 0..2 {
            let answer = stream
                .send(
                    (2, &address),
                    client.clone(),
                    Envelope::default(),
                    async |mut client, all| client.append_stream(all).await,
                    async |mut client, one| client.append(one).await,
                )
                .await;
            assert_eq!(answer.unwrap_err().message(), "the peer's answer");
        }
        let calls: Vec<_> = std::iter::from_fn(|| calls.try_recv().ok()).collect();
        assert_eq!(calls, ["AppendStream", "Append", "Append"]);
    }
}
