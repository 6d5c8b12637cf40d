//! A leader's appends to one follower, on a stream that stays open. A call for each would cost both
//! nodes more than the append itself.

use std::sync::{Arc, Mutex, PoisonError};

use epoch_proto::raft::peer_service_client::PeerServiceClient;
use epoch_proto::raft::{Envelope, Reply};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// Clones share the stream.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppendStream(Arc<Mutex<StreamState>>);

#[derive(Debug, Default)]
enum StreamState {
    /// Also while an append is in flight. That owns the stream, so that if it is cancelled, no later
    /// append can take its answer for its own.
    #[default]
    Closed,
    Idle(Box<OpenStream>),
    /// The peer is of the first release.
    NotOffered,
}

#[derive(Debug)]
struct OpenStream {
    appends: mpsc::UnboundedSender<Envelope>,
    replies: Streaming<Reply>,
}

impl AppendStream {
    /// Sends an append and returns the reply. It may arrive twice, which Raft allows.
    pub(crate) async fn send(
        &self,
        mut client: PeerServiceClient<Channel>,
        append: Envelope,
    ) -> Result<Reply, Status> {
        match self.replace(StreamState::Closed) {
            StreamState::Idle(stream) => {
                // The stream may have broken long ago, so its failure says nothing about the peer.
                if let Ok(reply) = self.exchange(stream, append.clone()).await {
                    return Ok(reply);
                }
            }
            StreamState::NotOffered => {
                self.replace(StreamState::NotOffered);
                return Ok(Box::pin(client.append(append)).await?.into_inner());
            }
            StreamState::Closed => {}
        }
        Box::pin(self.open_and_send(client, append)).await
    }

    async fn open_and_send(
        &self,
        mut client: PeerServiceClient<Channel>,
        append: Envelope,
    ) -> Result<Reply, Status> {
        let (appends, sent) = mpsc::unbounded_channel();
        let opening = client.append_stream(UnboundedReceiverStream::new(sent));
        match opening.await {
            Ok(replies) => {
                let replies = replies.into_inner();
                let stream = Box::new(OpenStream { appends, replies });
                self.exchange(stream, append).await
            }
            Err(status) if status.code() == Code::Unimplemented => {
                self.replace(StreamState::NotOffered);
                Ok(client.append(append).await?.into_inner())
            }
            Err(status) => Err(status),
        }
    }

    async fn exchange(
        &self,
        mut stream: Box<OpenStream>,
        append: Envelope,
    ) -> Result<Reply, Status> {
        // If the stream has ended, the reply says why.
        drop(stream.appends.send(append));
        let reply = stream.replies.message().await?;
        let reply = reply.ok_or_else(|| Status::unavailable("the peer is stopping"))?;
        self.replace(StreamState::Idle(stream));
        Ok(reply)
    }

    fn replace(&self, next: StreamState) -> StreamState {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut state, next)
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Uri;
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

        let client = PeerServiceClient::connect(address).await.unwrap();
        let stream = AppendStream::default();
        for _ in 0..2 {
            let answer = stream.send(client.clone(), Envelope::default()).await;
            assert_eq!(answer.unwrap_err().message(), "the peer's answer");
        }
        let calls = Vec::from_iter(std::iter::from_fn(|| calls.try_recv().ok()));
        assert_eq!(calls, ["AppendStream", "Append", "Append"]);
    }
}
