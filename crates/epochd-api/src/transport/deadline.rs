//! Deadlines of calls. When a call's `grpc-timeout` passes, the node replies `DEADLINE_EXCEEDED`,
//! as gRPC specifies. A long call's response headers are sent before a proxy would time out.

use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use tonic::Status;

use super::call::{Call, Request, Response, is_grpc};
use super::proxies::{BadTimeout, EarlyHead, early_reply};
use crate::error::ApiError;

/// How long a caller waits for the response headers, which are called the head of the reply.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    within: Option<Duration>,
    is_grpc: bool,
    early_head: Option<Result<EarlyHead, BadTimeout>>,
}

impl Deadline {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let header = headers.get("grpc-timeout");
        Self {
            within: header.and_then(|value| timeout(value.to_str().ok()?)),
            is_grpc: is_grpc(headers),
            early_head: None,
        }
    }

    /// Returns the deadline of a client's request, which may have come through a proxy.
    pub(crate) fn of_client(request: &Request) -> Self {
        Self {
            early_head: EarlyHead::of(request),
            ..Self::of(request.headers())
        }
    }

    /// Runs the call, and drops it at the deadline.
    pub(crate) async fn limit(self, mut call: Call) -> Response {
        let head = match self.early_head.transpose() {
            Ok(head) => head.filter(|head| self.within.is_none_or(|within| head.after < within)),
            Err(bad) => return Status::from(ApiError::from(bad)).into_http(),
        };
        // A single timer is used: it fires when the response headers are due early, or at the deadline,
        // whichever comes first.
        let first = head.map(|head| head.after).or(self.within);
        match (run(first, &mut call).await, head) {
            (Some(response), _) => response,
            (None, None) => expired(self.is_grpc),
            (None, Some(head)) => {
                let left = self.within.map(|within| within - head.after);
                let rest = async move {
                    let response = run(left, &mut call).await;
                    response.unwrap_or_else(|| expired(true))
                };
                early_reply(head, Box::pin(rest))
            }
        }
    }
}

/// Runs the call for at most `within`. Returns `None` if it is still running then.
async fn run(within: Option<Duration>, call: &mut Call) -> Option<Response> {
    let Ok(response) = match within {
        None => call.await,
        Some(within) => tokio::time::timeout(within, call).await.ok()?,
    };
    Some(response)
}

pub(crate) fn exceeded() -> Status {
    let why = "the call's deadline has passed; the outcome is unknown: retry with the same ids";
    Status::deadline_exceeded(why)
}

fn expired(is_grpc: bool) -> Response {
    let mut response = exceeded().into_http();
    if !is_grpc {
        *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
    }
    response
}

/// Parses a `grpc-timeout` header: up to eight digits and a unit (gRPC's PROTOCOL-HTTP2.md).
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
