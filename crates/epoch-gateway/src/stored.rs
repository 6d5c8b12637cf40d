//! The two forms in which the ledger stores a call's answer: HTTP's and MCP's.
//!
//! **Invariant:** these bytes never change, because gateways replay the answers that every earlier
//! release has stored. An empty outcome has no answer: an operator has resolved the call, or its
//! MCP response was too large.

use bytes::Bytes;
use epoch_guard::ledger::OUTCOME_BYTES_MAX;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Response, StatusCode};
use serde_json::json;

use crate::effect::failure_code;

/// The prefix of an HTTP answer. Status, headers and body follow as in HTTP, with `\n` for CRLF.
const HTTP_MAGIC: &str = "http1 ";
/// The prefix of an MCP response, whose JSON follows.
const MCP_MAGIC: &[u8] = b"mcp1 ";
/// Headers that are not stored for replays, because they belong to one response or one caller.
const NOT_STORED: &[&str] = &[
    "date",
    "server",
    "set-cookie",
    "content-length",
    "epoch-step",
];

/// Encodes an HTTP answer. If the answer is large, only its status is stored.
pub(crate) fn encode_http(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Vec<u8> {
    let mut stored = format!("{HTTP_MAGIC}{}\n", status.as_str()).into_bytes();
    for (name, value) in headers
        .iter()
        .filter(|(name, _)| !NOT_STORED.contains(&name.as_str()))
    {
        stored.extend([name.as_ref(), &b":"[..], value.as_bytes(), b"\n"].concat());
    }
    if stored.len() + 1 + body.len() > OUTCOME_BYTES_MAX {
        let omitted = omitted(status);
        return encode_http(status, omitted.headers(), omitted.body());
    }
    [&stored, &b"\n"[..], body].concat()
}

pub(crate) fn decode_http(outcome: &[u8]) -> Option<Response<Bytes>> {
    let stored = outcome.strip_prefix(HTTP_MAGIC.as_bytes())?;
    let (head, body) = stored.split_at(stored.windows(2).position(|pair| pair == b"\n\n")?);
    let mut lines = head.split(|byte| *byte == b'\n');
    let mut answer = Response::builder().status(lines.next()?);
    for line in lines {
        let mut parts = line.splitn(2, |byte| *byte == b':').map(<[u8]>::trim_ascii);
        answer = answer.header(parts.next()?, parts.next()?);
    }
    answer.body(Bytes::copy_from_slice(&body[2..])).ok()
}

/// Builds the response that is replayed when the original answer was not stored.
pub(crate) fn omitted(status: StatusCode) -> Response<Bytes> {
    stand_in(
        status,
        "this call was made before; its answer is not stored",
    )
}

/// Builds a response that takes the place of an HTTP answer.
pub(crate) fn stand_in(status: StatusCode, detail: &str) -> Response<Bytes> {
    let mut answer = Response::new(json!({"detail": detail}).to_string().into());
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert("content-type", HeaderValue::from_static("application/json"));
    headers.insert("epoch-outcome", HeaderValue::from_static("omitted"));
    answer
}

/// Encodes an MCP response. If the response is large, nothing is stored.
pub(crate) fn encode_mcp(response: &[u8]) -> Vec<u8> {
    let fits = MCP_MAGIC.len() + response.len() <= OUTCOME_BYTES_MAX;
    if fits {
        [MCP_MAGIC, response].concat()
    } else {
        Vec::new()
    }
}

pub(crate) fn decode_mcp(outcome: &[u8]) -> Option<&[u8]> {
    outcome.strip_prefix(MCP_MAGIC)
}

/// Returns the answer's status or error code, unless it is a success.
fn error_code(outcome: &[u8]) -> Option<String> {
    match decode_http(outcome) {
        Some(answer) if answer.status().is_success() => None,
        Some(answer) => Some(answer.status().as_str().to_owned()),
        None => Some(failure_code(decode_mcp(outcome)?)).filter(|code| !code.is_empty()),
    }
}

/// Describes how a done call ended. The text completes a sentence that begins with "the first
/// call".
pub(crate) fn ending(outcome: &[u8]) -> String {
    match error_code(outcome) {
        Some(code) => {
            format!("ended with {code}, which uses up an intent but is no proof of success")
        }
        None if outcome.is_empty() => "is recorded as done, without its answer".to_owned(),
        None => "succeeded".to_owned(),
    }
}
