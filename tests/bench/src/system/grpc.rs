//! A small gRPC client directly on HTTP/2, for the loads on both systems.
//!
//! tonic is not used, because its channel passes each call through three more tasks. The load
//! generator shares the cores with the servers, so that extra CPU time would slow both systems, and
//! make their results look more alike than they are.

use std::future::poll_fn;

use anyhow::{Context as _, Result, bail};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use tokio::net::TcpStream;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::uri::{Authority, PathAndQuery, Scheme};
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Uri};
use tonic::{Code, Status};

/// The size of HTTP/2's flow-control windows, large enough that they never delay an answer.
const WINDOW_BYTES: u32 = 4 << 20;
/// The size of gRPC's prefix before each message: a compression flag and the message's length.
const PREFIX_BYTES: usize = 5;
/// The most requests of a stream that are sent together.
const BATCH_MAX: usize = 1_024;

/// One plaintext connection, shared by its clones. A refusal is an error of the type [`Status`].
#[derive(Clone)]
pub(crate) struct Channel {
    requests: SendRequest<Bytes>,
    authority: Authority,
}

impl Channel {
    pub(crate) async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await;
        let socket = socket.with_context(|| format!("cannot connect to {address}"))?;
        socket.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES);
        builder.initial_connection_window_size(WINDOW_BYTES);
        let (requests, connection) = builder.handshake(socket).await?;
        // The connection's task ends when the last clone of the channel is dropped. If the task
        // fails, the calls get its error.
        tokio::spawn(connection);
        Ok(Self {
            requests,
            authority: address.parse()?,
        })
    }

    /// Sends one request, and returns its one answer.
    pub(crate) async fn call<A: Message + Default>(
        &mut self,
        method: &'static str,
        request: impl Message,
    ) -> Result<A> {
        let mut answers = self.answers(method, request).await?;
        match (answers.next().await?, answers.next::<A>().await?) {
            (Some(answer), None) => Ok(answer),
            _ => bail!("{method} did not give exactly one answer"),
        }
    }

    /// Sends one request that has many answers.
    pub(crate) async fn answers(
        &mut self,
        method: &'static str,
        request: impl Message,
    ) -> Result<Answers> {
        let (response, mut body) = self.begin(method).await?;
        body.send_data(framed(&[request])?, true)?;
        Answers::of(response).await
    }

    /// Sends requests as they come.
    pub(crate) async fn stream(
        &mut self,
        method: &'static str,
        requests: impl Stream<Item: Message> + Send + 'static,
    ) -> Result<Answers> {
        let (response, mut body) = self.begin(method).await?;
        // If sending fails, the stream is reset, and the answers end with an error.
        tokio::spawn(async move {
            let mut batches = requests.boxed().ready_chunks(BATCH_MAX);
            loop {
                tokio::select! {
                    batch = batches.next() => match batch {
                        Some(batch) => body.send_data(framed(&batch)?, false)?,
                        None => return anyhow::Ok(body.send_data(Bytes::new(), true)?),
                    },
                    _reset = poll_fn(|context| body.poll_reset(context)) => return Ok(()),
                }
            }
        });
        Answers::of(response).await
    }

    async fn begin(&mut self, method: &'static str) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        poll_fn(|context| self.requests.poll_ready(context)).await?;
        let uri = Uri::builder()
            .scheme(Scheme::HTTP)
            .authority(self.authority.clone())
            .path_and_query(PathAndQuery::from_static(method));
        let request = Request::post(uri.build()?)
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"));
        Ok(self.requests.send_request(request.body(())?, false)?)
    }
}

/// The answers to one call.
pub(crate) struct Answers {
    body: RecvStream,
    unread: BytesMut,
}

impl Answers {
    async fn of(response: ResponseFuture) -> Result<Self> {
        let (head, body) = response.await?.into_parts();
        // A call that fails at once has its status in the headers.
        if head.headers.contains_key(Status::GRPC_STATUS) {
            check(Some(&head.headers))?;
        }
        let unread = BytesMut::new();
        Ok(Self { body, unread })
    }

    /// The next answer, or `None` if the call has ended successfully.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> Result<Option<A>> {
        loop {
            if let Some(answer) = take_message(&mut self.unread)? {
                return Ok(Some(answer));
            }
            let Some(data) = self.body.data().await.transpose()? else {
                return check(self.body.trailers().await?.as_ref()).map(|()| None);
            };
            self.body.flow_control().release_capacity(data.len())?;
            self.unread.extend_from_slice(&data);
        }
    }

    pub(crate) fn into_stream<A: Message + Default>(self) -> impl Stream<Item = Result<A>> {
        futures::stream::try_unfold(self, |mut answers| async move {
            Ok(answers.next().await?.map(|answer| (answer, answers)))
        })
    }
}

fn check(trailers: Option<&HeaderMap>) -> Result<()> {
    match trailers.and_then(Status::from_header_map) {
        Some(status) if status.code() == Code::Ok => Ok(()),
        Some(status) => Err(status.into()),
        None => bail!("a call has ended without a gRPC status"),
    }
}

fn framed(messages: &[impl Message]) -> Result<Bytes> {
    let sizes = messages
        .iter()
        .map(|message| PREFIX_BYTES + message.encoded_len());
    let mut bytes = Vec::with_capacity(sizes.sum());
    for message in messages {
        bytes.put_u8(0);
        bytes.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut bytes)?;
    }
    Ok(bytes.into())
}

/// Removes and decodes the first message, if all of it has arrived. Messages are never compressed,
/// because the client offers no compression.
fn take_message<A: Message + Default>(unread: &mut BytesMut) -> Result<Option<A>> {
    let Some(mut length) = unread.get(1..PREFIX_BYTES) else {
        return Ok(None);
    };
    let end = PREFIX_BYTES + length.get_u32() as usize;
    let Some(message) = unread.get(PREFIX_BYTES..end) else {
        return Ok(None);
    };
    let message = A::decode(message)?;
    unread.advance(end);
    Ok(Some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_wherever_the_data_is_split() {
        let sent = ["first".to_owned(), String::new(), "x".repeat(300)];
        let bytes = framed(&sent).unwrap();
        for size in 1..=bytes.len() {
            let mut unread = BytesMut::new();
            let mut read = Vec::<String>::new();
            for chunk in bytes.chunks(size) {
                unread.extend_from_slice(chunk);
                read.extend(std::iter::from_fn(|| take_message(&mut unread).unwrap()));
            }
            assert_eq!(read, sent);
        }
    }

    #[test]
    fn only_the_status_ok_is_a_success_and_a_refusal_keeps_its_code() {
        let checked = |status: Status| {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            check(Some(&trailers))
        };
        assert!(checked(Status::ok("")).is_ok());
        assert!(check(None).is_err() && check(Some(&HeaderMap::new())).is_err());
        let error = checked(Status::unavailable("no leader")).unwrap_err();
        let code = error.downcast_ref().map(Status::code);
        assert_eq!(code, Some(Code::Unavailable));
    }
}
