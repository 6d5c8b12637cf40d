//! A client's JSON-RPC message.
//!
//! **Invariant:** a message that any server could read as a tool call is either recognised as one,
//! or refused. Otherwise a batch, a duplicate key or another spelling would carry a call past the
//! gate.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::PREFIX;
use crate::gate::{Credentials, Proof};
use crate::json::{self, Object, is_alike};
use crate::naming::Block;
use crate::refusal::{Refusal, Result};

pub(super) const TOOLS_CALL: &str = "tools/call";
/// The URL that a proof in a message must name. A proof needs a URL, and a message over stdio has
/// none.
const PROOF_URL: &str = "https://mcp.invalid/";

pub(crate) struct Message {
    /// The message as it is forwarded, without the gateway's keys.
    pub(crate) bytes: Bytes,
    pub(super) id: Value,
    pub(super) method: Option<String>,
    /// The tool's name, if the message is a tool call.
    pub(crate) tool: Option<String>,
    /// If the message is a cancellation, the id of the cancelled request, as JSON.
    pub(super) cancels: Option<String>,
    /// The gateway's keys, without their prefix.
    pub(super) own: BTreeMap<&'static str, String>,
}

impl Message {
    pub(crate) fn parse(bytes: &Bytes) -> Result<Self> {
        let text = json::unmarked(bytes);
        // The digest is computed only to refuse invalid JSON and duplicate keys.
        json::digest(text)?;
        let not_one =
            || Refusal::invalid("send one JSON-RPC object at a time; batches are refused");
        let message = Object::parse(text).ok_or_else(not_one)?;
        let method = message.text("method")?;
        let params = message.object("params")?;
        let value = |json: Option<&str>| {
            json.and_then(|json| json.parse::<Value>().ok())
                .unwrap_or_default()
        };
        let id = value(message.member("id")?);
        let mut tool = None;
        let mut cancels = None;
        match method.as_deref().unwrap_or_default() {
            TOOLS_CALL => {
                tool = params
                    .text("name")?
                    .filter(|_| id.is_string() || id.is_i64() || id.is_u64());
                if tool.is_none() {
                    return Err(Refusal::invalid("a tool call needs an id and a name"));
                }
            }
            "notifications/cancelled" => {
                cancels = Some(value(params.member("requestId")?).to_string())
            }
            other if is_alike(other.trim(), TOOLS_CALL) || other.contains(char::is_control) => {
                return Err(Refusal::invalid(
                    "the method could be read as tools/call; spell it exactly",
                ));
            }
            _ => {}
        }
        let mut meta = params.object("_meta")?;
        let mut own = BTreeMap::new();
        for name in [
            "certificate",
            "proof",
            "intent",
            "expected-revision",
            "step",
            "task",
            "unanswered",
        ] {
            own.extend(
                meta.text(&format!("{PREFIX}{name}"))?
                    .map(|text| (name, text)),
            );
        }
        let bytes = match meta.retain(|name| !name.starts_with(PREFIX)) {
            true => message
                .with("params", params.with("_meta", meta))
                .to_vec()
                .into(),
            false => bytes.slice_ref(text),
        };
        Ok(Self {
            bytes,
            id,
            method,
            tool,
            cancels,
            own,
        })
    }

    /// The method, and the name of a called tool. A proof in the message must be for this text.
    pub(super) fn operation(&self) -> String {
        match &self.tool {
            Some(tool) => format!("{TOOLS_CALL} {tool}"),
            None => self.method.clone().unwrap_or_default(),
        }
    }

    /// The revision of MCP, which messages state since 2026-07-28.
    pub(super) fn protocol_version(&self) -> Result<Option<String>> {
        let envelope = Object::parse(&self.bytes).unwrap_or_default();
        let params = envelope.object("params")?;
        let meta = params.object("_meta")?;
        meta.text("io.modelcontextprotocol/protocolVersion")
    }

    /// Whether this is a request about the one task that it names by its id.
    pub(super) fn is_about_task(&self) -> bool {
        matches!(
            self.method.as_deref(),
            Some("tasks/cancel" | "tasks/get" | "tasks/result" | "tasks/update")
        )
    }

    /// Returns the `transport`'s credentials, with the message's own in their place.
    pub(super) fn credentials(&self, transport: Credentials) -> Credentials {
        let own = |name| self.own.get(name).cloned();
        let block = Block {
            step: own("step").or(transport.block.step),
            task: own("task").or(transport.block.task),
            is_unanswered: own("unanswered").as_deref() == Some("true")
                || transport.block.is_unanswered,
        };
        let proof = own("proof").map(|text| Proof {
            text,
            method: self.operation(),
            url: PROOF_URL.into(),
        });
        Credentials {
            certificate: own("certificate").or(transport.certificate),
            proof: proof.or(transport.proof),
            expected_revision: own("expected-revision").or(transport.expected_revision),
            block,
            ..transport
        }
    }
}

/// Returns the id of a server's message, if that is a response. A server's requests have ids too.
pub(super) fn response_id(message: &[u8]) -> Option<Value> {
    #[derive(Deserialize)]
    struct Envelope {
        id: Value,
        method: Option<String>,
    }
    let envelope: Envelope = serde_json::from_slice(message).ok()?;
    envelope.method.is_none().then_some(envelope.id)
}

/// Replaces invalid UTF-8, as clients do. Some servers truncate a text within a character.
pub(super) fn as_utf8(message: &[u8]) -> Bytes {
    String::from_utf8_lossy(message).into_owned().into()
}

pub(super) fn with_id(message: &[u8], id: &Value) -> Bytes {
    Object::parse(message)
        .unwrap_or_default()
        .with("id", id)
        .to_vec()
        .into()
}

/// Replaces line breaks, which are white space in JSON, and appends one. Python also ends a line at
/// a lone CR, so one message could otherwise hide another.
pub(super) fn one_line(message: &[u8]) -> Vec<u8> {
    let blank = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
    message
        .trim_ascii()
        .iter()
        .map(blank)
        .chain(*b"\n")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::tests::assert_invalid;
    use crate::mcp::result::{INVALID_REQUEST, malformed};

    #[test]
    fn an_ambiguous_message_is_refused_with_a_json_rpc_error() {
        let good = r#"{"jsonrpc":"2.0","id":1,"method":"tools/call",
            "params":{"name":"send","arguments":{"job":"a"}}}"#;
        let ping = r#"{"jsonrpc":"2.0","id":2,"method":"ping"}"#;
        assert_eq!(Message::parse(&good.into()).unwrap().tool.unwrap(), "send");
        #[rustfmt::skip]
        let cases = [
            (good.replace(r#""id":1,"#, ""), "needs an id"),
            (good.replace(r#""id":1"#, r#""id":null"#), "needs an id"),
            (good.replace(r#""id":"#, r#""id":2,"id":"#), "twice"),
            (good.replace(r#""method":"#, r#""method":"ping","method":"#), "twice"),
            (good.replace(r#""method":"#, r#""method":"ping","Method":"#), "could be read as"),
            (good.replace(r#""method":"#, r#""METHOD":"#), "could be read as"),
            (good.replace(r#""name":"send""#, r#""name":"send","n\u0061me":"look""#), "twice"),
            (good.replace(r#""name":"#, r#""name":"look","Name":"#), "could be read as"),
            (good.replace(r#""params":"#, r#""params":{"name":"look"},"params":"#), "twice"),
            (good.replace(r#""job":"#, r#""job":"other","job":"#), "twice"),
            (format!("[{good}]"), "batches"),
            (format!("{ping}{good}"), "not valid"),
            ("{".to_owned(), "not valid"),
        ];
        for (text, cause) in cases {
            let parsed = Message::parse(&text.clone().into()).map(drop);
            assert_invalid(parsed.clone(), cause, &text);
            let response: Value = malformed(text.as_bytes(), INVALID_REQUEST, &parsed.unwrap_err())
                .parse()
                .unwrap();
            assert_eq!(response["error"]["code"], -32600, "{text}");
        }
    }
}
