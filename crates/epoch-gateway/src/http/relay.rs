//! Streams a write's answer to the caller, but holds back its end until the gate has returned.
//!
//! **Invariant:** an answer that broke off never looks complete, and a caller that stops reading
//! does not keep its call open. Otherwise a paused worker would block its successor.
//!
//! The end waits for the commit of the outcome, so that the caller's next request does not find
//! this call still in flight.

use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use hyper::http::response::Parts;
use tokio::sync::mpsc;

use super::answer::{Answer, refused, whole};
use super::body::Body;
use crate::refusal::{Refusal, Result};

/// The gateway drops a caller that reads nothing for this long. The caller may be paused, and must
/// not keep its call open.
const READ_WITHIN: Duration = Duration::from_secs(10);

enum Piece {
    Head(Parts),
    Chunk(Bytes),
    End(Result<Answer>),
}

/// The channel to the caller, who may have disconnected.
pub(crate) struct Relay {
    pieces: mpsc::Sender<Piece>,
    is_started: bool,
    is_dropped: bool,
}

impl Relay {
    /// Sends a chunk, and `head` before the first one.
    pub(crate) async fn stream(&mut self, head: &Parts, chunk: Bytes) {
        if !self.is_started {
            self.is_started = true;
            self.send(Piece::Head(head.clone())).await;
        }
        self.send(Piece::Chunk(chunk)).await;
    }

    /// Completes the response to the caller while the call itself is still open.
    pub(crate) async fn end(&mut self, answer: Answer) {
        self.send(Piece::End(Ok(answer))).await;
    }

    async fn send(&mut self, piece: Piece) {
        if self.is_dropped {
            return;
        }
        // Reserve two slots: the second stays free for an error, so that a truncated answer never
        // looks complete.
        match tokio::time::timeout(READ_WITHIN, self.pieces.reserve_many(2)).await {
            Ok(Ok(mut places)) => {
                if let Some(place) = places.next() {
                    place.send(piece);
                }
            }
            _ => {
                self.is_dropped = true;
                let refusal = Refusal::invalid("the caller does not read");
                drop(self.pieces.try_send(Piece::End(Err(refusal))));
            }
        }
    }
}

/// Responds with the answer of `call`. If `call` has already streamed part of the response, `tail`
/// converts the body of its answer into the last chunk.
pub(crate) async fn respond<F>(
    call: impl FnOnce(Relay) -> F,
    tail: fn(Bytes) -> Bytes,
) -> Response<Body>
where
    F: Future<Output = Result<Answer>> + Send + 'static,
{
    let (sender, mut receiver) = mpsc::channel(4);
    let call = call(Relay {
        pieces: sender.clone(),
        is_started: false,
        is_dropped: false,
    });
    // The end goes through the same channel as the chunks, so that it cannot overtake one.
    let ending = call.then(|end| async move { drop(sender.send(Piece::End(end)).await) });
    // This stream yields nothing. It is there so that reading the pieces also polls the call.
    let ending = ending.into_stream().flat_map(|()| stream::empty());
    let mut pieces = stream::select(
        stream::poll_fn(move |context| receiver.poll_recv(context)),
        ending,
    )
    .boxed();
    let mut head = match pieces.next().await {
        Some(Piece::Head(head)) => head,
        Some(Piece::End(end)) => return whole(end.unwrap_or_else(|refusal| refused(&refusal))),
        Some(Piece::Chunk(_)) | None => unreachable!("a head or an end comes first"),
    };
    // Without this header, nginx buffers events.
    super::answer::set(&mut head.headers, "x-accel-buffering", "no");
    let frames = stream::unfold(Some(pieces), move |pieces| async move {
        let mut pieces = pieces?;
        Some(match pieces.next().await? {
            Piece::Chunk(chunk) => (Ok(Frame::data(chunk)), Some(pieces)),
            Piece::End(Ok(answer)) => (Ok(Frame::data(tail(answer.into_body()))), None),
            Piece::End(Err(_)) | Piece::Head(_) => {
                (Err(std::io::Error::other("the answer broke off")), None)
            }
        })
    });
    Response::from_parts(head, StreamBody::new(frames).boxed_unsync())
}
