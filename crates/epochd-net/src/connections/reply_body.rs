//! The body of a reply, which holds the request's reservations until it is sent.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::{Response, StatusCode};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use super::large_reply::LargeReply;
use super::open::UnprovenRequest;

fn is_denial<B>(reply: &Response<B>) -> bool {
    if let Some(status) = reply.headers().get(Status::GRPC_STATUS) {
        let code = Code::from_bytes(status.as_bytes());
        return matches!(code, Code::PermissionDenied | Code::Unauthenticated);
    }
    matches!(
        reply.status(),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
    )
}

/// A large reply is passed to the connection in pieces of this size. A piece counts as sent once it
/// has been passed on, although it may still be in the connection's buffers.
const PIECE_BYTES: usize = 16 << 10;

/// A reply's body, with the reservations that end once it is sent.
#[expect(missing_debug_implementations, reason = "a reply may contain secrets")]
pub struct ReplyBody {
    body: Body,
    /// The part of the latest frame that has not been passed on.
    rest: Bytes,
    _request: Option<UnprovenRequest>,
    large: Option<LargeReply>,
}

impl ReplyBody {
    /// Wraps a reply, so that its request stays in flight until the whole reply is sent. A denied
    /// request does not count as completed.
    pub fn wrap(
        mut request: Option<UnprovenRequest>,
        large: LargeReply,
        reply: Response<Body>,
    ) -> Response<Body> {
        if request.is_none() && !large.is_reserved() {
            return reply;
        }
        let completed = !is_denial(&reply);
        if let Some(request) = &mut request {
            request.completed = completed;
        }
        let large = (completed && large.is_reserved()).then_some(large);
        large.iter().for_each(LargeReply::start_read_timer);
        reply.map(|body| {
            Body::new(Self {
                body,
                rest: Bytes::new(),
                _request: request,
                large,
            })
        })
    }
}

impl http_body::Body for ReplyBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                other => return Poll::Ready(other),
            };
            match frame.into_data() {
                Ok(data) if self.large.is_some() && data.len() > PIECE_BYTES => self.rest = data,
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            }
        }
        let piece = self.rest.len().min(PIECE_BYTES);
        let piece = self.rest.split_to(piece);
        // Copy the piece: a slice would keep the whole reply in memory.
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = u64::try_from(self.rest.len()).unwrap_or(u64::MAX);
        let of_body = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(of_body.lower().saturating_add(rest));
        if let Some(upper) = of_body.upper() {
            hint.set_upper(upper.saturating_add(rest));
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;
    use http_body::Body as _;

    use super::*;

    #[test]
    fn a_large_reply_is_passed_on_in_pieces() {
        let text: Vec<u8> = (0..50_000_u32).map(|at| at.to_le_bytes()[0]).collect();
        let mut reply = ReplyBody {
            body: Body::new(axum::body::Body::from(text.clone())),
            rest: Bytes::new(),
            _request: None,
            large: Some(LargeReply::default()),
        };
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut got = Vec::new();
        let mut pieces = 0;
        assert_eq!(reply.size_hint().exact(), Some(50_000));
        while !reply.is_end_stream() {
            let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut reply).poll_frame(&mut context) else {
                panic!("no frame");
            };
            got.extend(frame.into_data().unwrap());
            pieces += 1;
            let left = u64::try_from(text.len() - got.len()).unwrap();
            assert_eq!(reply.size_hint().exact(), Some(left));
        }
        assert_eq!((got, pieces), (text, 4));
    }

    #[test]
    fn only_unauthenticated_and_forbidden_replies_are_denials() {
        for status in [200, 404, 503, 401, 403] {
            let reply = StatusCode::from_u16(status).unwrap().into_response();
            assert_eq!(is_denial(&reply), matches!(status, 401 | 403), "{status}");
        }
        for code in [
            Code::Ok,
            Code::NotFound,
            Code::PermissionDenied,
            Code::Unauthenticated,
        ] {
            let denied = matches!(code, Code::PermissionDenied | Code::Unauthenticated);
            assert_eq!(
                is_denial(&Status::new(code, "").into_http::<()>()),
                denied,
                "{code}"
            );
        }
    }
}
