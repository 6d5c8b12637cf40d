//! A plain gRPC keepalive stream to one node.

use anyhow::{Context as _, Result, ensure};
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::v1::{KeepAliveRequest, KeepAliveResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Streaming};

use crate::wait;

/// An open stream. It never reconnects.
#[derive(Debug)]
pub struct RawKeepalives {
    requests: mpsc::Sender<KeepAliveRequest>,
    responses: Streaming<KeepAliveResponse>,
}

impl RawKeepalives {
    /// Opens a stream, with a bearer token if one is given.
    pub async fn open(channel: Channel, token: Option<&str>) -> Result<Self> {
        let (requests, receiver) = mpsc::channel(1);
        let mut request = Request::new(ReceiverStream::new(receiver));
        if let Some(token) = token {
            let bearer = format!("Bearer {token}").parse()?;
            request.metadata_mut().insert("authorization", bearer);
        }
        let mut client = SessionServiceClient::new(channel);
        let opened = wait::bounded("the stream opens", client.keep_alive(request)).await?;
        let responses = opened?.into_inner();
        Ok(Self {
            requests,
            responses,
        })
    }

    /// The next acknowledgement or notice.
    pub async fn next(&mut self) -> Result<KeepAliveResponse> {
        let response = wait::bounded("the node responds", self.responses.message()).await??;
        response.context("the stream has ended")
    }

    /// Sends a keepalive, and returns the next response.
    pub async fn send(&mut self, session: &str, notify: bool) -> Result<KeepAliveResponse> {
        let request = KeepAliveRequest {
            session_id: session.to_owned(),
            notify,
            ..KeepAliveRequest::default()
        };
        self.requests.send(request).await?;
        self.next().await
    }

    /// Sends a keepalive. The next response must be its acknowledgement.
    pub async fn renew(&mut self, session: &str, notify: bool) -> Result<()> {
        let ack = self.send(session, notify).await?;
        ensure!(ack.ttl.is_some() && ack.lost.is_empty(), "{ack:?}");
        Ok(())
    }
}
