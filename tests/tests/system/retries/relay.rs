//! A gRPC proxy that lets the test decide what happens to each unary call.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tonic::Code;

/// A call that has reached the proxy.
pub(super) struct Call {
    node: SendRequest<Bytes>,
    head: http::request::Parts,
    message: Bytes,
    reply: SendResponse<Bytes>,
}

/// Starts a proxy in front of `node`. Returns the proxy's address, and the calls that reach it.
pub(super) async fn start(node: String) -> Result<(String, UnboundedReceiver<Call>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let (arrivals, calls) = unbounded_channel();
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(serve(caller, node.clone(), arrivals.clone()));
        }
    });
    Ok((address, calls))
}

async fn serve(caller: TcpStream, node: String, arrivals: UnboundedSender<Call>) -> Result<()> {
    let (node, connection) = h2::client::handshake(TcpStream::connect(node).await?).await?;
    tokio::spawn(connection);
    let mut caller = h2::server::handshake(caller).await?;
    while let Some((request, reply)) = caller.accept().await.transpose()? {
        let (node, arrivals) = (node.clone(), arrivals.clone());
        tokio::spawn(async move {
            let (head, mut body) = request.into_parts();
            let message = Bytes::new();
            let mut call = Call {
                node,
                head,
                message,
                reply,
            };
            // Refuse the batch stream, so that the caller makes single calls.
            if call.is("epochd.v1.BatchService") {
                return call.fail(Code::Unimplemented).ok();
            }
            call.message = read(&mut body).await.ok()?;
            arrivals.send(call).ok()
        });
    }
    Ok(())
}

impl Call {
    /// Whether the method's name begins with this.
    pub(super) fn is(&self, method: &str) -> bool {
        self.head.uri.path().contains(&format!("/{method}"))
    }

    /// Answers in the node's place.
    pub(super) fn fail(&mut self, code: Code) -> Result<()> {
        let failure = Response::builder()
            .header("content-type", "application/grpc")
            .header("grpc-status", i32::from(code));
        self.reply.send_response(failure.body(())?, true)?;
        Ok(())
    }

    /// Makes the call, and drops the answer.
    pub(super) async fn deliver(&self) -> Result<()> {
        read(self.send().await?.body_mut()).await.map(drop)
    }

    /// Makes the call, and gives the caller the answer.
    pub(super) async fn pass_on(mut self) -> Result<()> {
        let (mut head, mut body) = self.send().await?.into_parts();
        // Remove the leader hint. The caller would follow it, and bypass the proxy.
        head.headers.remove("epochd-leader");
        let is_whole = head.headers.contains_key("grpc-status");
        let mut rest = self
            .reply
            .send_response(Response::from_parts(head, ()), is_whole)?;
        if !is_whole {
            rest.send_data(read(&mut body).await?, false)?;
            rest.send_trailers(body.trailers().await?.context("no trailers")?)?;
        }
        Ok(())
    }

    async fn send(&self) -> Result<Response<RecvStream>> {
        let request = Request::from_parts(self.head.clone(), ());
        let (answer, mut body) = self
            .node
            .clone()
            .ready()
            .await?
            .send_request(request, false)?;
        body.send_data(self.message.clone(), true)?;
        Ok(answer.await?)
    }
}

/// Reads a whole body, which must be shorter than HTTP/2's initial window.
async fn read(body: &mut RecvStream) -> Result<Bytes> {
    let mut whole = Vec::new();
    while let Some(part) = body.data().await {
        whole.extend(part?);
    }
    Ok(whole.into())
}
