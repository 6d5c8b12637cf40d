//! Replying `DEADLINE_EXCEEDED`, as gRPC specifies, when a call's `grpc-timeout` passes.
//!
//! tonic's server would reply `CANCELLED`, from a layer outside all of ours. Its timer starts after
//! the deadline here is set, and it polls the call before it checks that timer. So its wake-up lets
//! this layer reply first, without a timer of its own.

use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{Request, Response, StatusCode};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::http::is_grpc;

/// Wraps all routes of a listener.
#[derive(Debug, Clone)]
pub(crate) struct GrpcDeadline<S>(pub(crate) S);

impl<S> Service<Request<Body>> for GrpcDeadline<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let header = request.headers().get("grpc-timeout");
        let Some(timeout) = header.and_then(|value| timeout(value.to_str().ok()?)) else {
            return Either::Left(self.0.call(request));
        };
        let deadline = Instant::now() + timeout;
        let is_grpc = is_grpc(request.headers());
        let call = self.0.call(request);
        Either::Right(Box::pin(async move {
            let mut call = pin!(call);
            std::future::poll_fn(|cx| match call.poll_unpin(cx) {
                Poll::Pending if Instant::now() >= deadline => Poll::Ready(Ok(expired(is_grpc))),
                polled => polled,
            })
            .await
        }))
    }
}

fn expired(is_grpc: bool) -> Response<Body> {
    let why = "the call's deadline has passed; the outcome is unknown: retry with the same ids";
    let mut response = Status::deadline_exceeded(why).into_http();
    if !is_grpc {
        *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
    }
    response
}

/// Up to eight digits and a unit (gRPC's PROTOCOL-HTTP2.md).
fn timeout(header: &str) -> Option<Duration> {
    let (digits, unit) = header.split_at_checked(header.len().checked_sub(1)?)?;
    let count: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_hours(count),
        "M" => Duration::from_mins(count),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_is_parsed_in_each_unit_and_refused_if_malformed() {
        for header in ["1H", "60M", "3600S", "3600000m"] {
            assert_eq!(timeout(header), Some(Duration::from_hours(1)), "{header}");
        }
        for header in ["1000u", "1000000n"] {
            assert_eq!(timeout(header), Some(Duration::from_millis(1)), "{header}");
        }
        for header in ["", "S", "1", "1s", "-1S", "999999999H"] {
            assert_eq!(timeout(header), None, "{header}");
        }
    }
}
