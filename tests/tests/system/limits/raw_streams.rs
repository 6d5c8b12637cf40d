//! Keeps very many calls open on one HTTP/2 connection, at little cost to the test. Dropping a
//! `RawStreams` ends all its calls.

use anyhow::Result;
use bytes::{BufMut as _, Bytes};
use epoch_proto::v1::WhoAmIRequest;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

pub(super) struct RawStreams {
    /// This field is dropped first, so that the socket closes before each stream is reset.
    _connection: JoinSet<Result<(), h2::Error>>,
    address: String,
    sender: SendRequest<Bytes>,
    /// Calls whose bodies are never read.
    unread: Vec<(Response<RecvStream>, SendStream<Bytes>)>,
}

impl RawStreams {
    pub(super) async fn to(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        // Unread answers must not use up the connection's window.
        let mut builder = h2::client::Builder::new();
        let builder = builder.initial_connection_window_size(u32::MAX >> 1);
        let (sender, connection) = builder.handshake(socket).await?;
        Ok(Self {
            _connection: JoinSet::from_iter([connection]),
            address: address.to_owned(),
            sender,
            unread: Vec::new(),
        })
    }

    /// Begins a request. A gRPC path gets a POST whose body follows later, and any other path gets
    /// a GET.
    async fn begin(&self, path: &str) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let (url, is_grpc) = (
            format!("http://{}{path}", self.address),
            path.starts_with("/epochd."),
        );
        let request = match is_grpc {
            true => Request::post(url).header("content-type", "application/grpc"),
            false => Request::get(url),
        };
        let mut sender = self.sender.clone().ready().await?;
        Ok(sender.send_request(request.body(())?, !is_grpc)?)
    }

    /// Sends a gRPC call. It lasts until the result is dropped.
    pub(super) async fn send(&self, path: &str, request: &impl Message) -> Result<ResponseFuture> {
        let (response, mut body) = self.begin(path).await?;
        let mut framed = vec![0];
        framed.put_u32(request.encoded_len().try_into()?);
        request.encode(&mut framed)?;
        body.send_data(framed.into(), true)?;
        Ok(response)
    }

    /// Makes one call, so that the limits of unproven connections no longer apply.
    pub(super) async fn prove(&self) -> Result<()> {
        let call = self.send("/epochd.v1.IdentityService/WhoAmI", &WhoAmIRequest {});
        Ok(call.await?.await.map(drop)?)
    }

    /// Opens streams until one is refused, or there is one more than `expected`. Returns how many are open.
    pub(super) async fn get_until_refused(&mut self, path: &str, expected: u64) -> Result<u64> {
        for open in 0..=expected {
            let (response, body) = self.begin(path).await?;
            let response = response.await?;
            if response.status() != 200 || response.headers().contains_key("grpc-status") {
                return Ok(open);
            }
            self.unread.push((response, body));
        }
        Ok(expected + 1)
    }
}
