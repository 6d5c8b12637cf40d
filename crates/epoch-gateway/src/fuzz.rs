//! Every parser of the gateway, as one fuzz target.

use bytes::Bytes;

use crate::gate::Credentials;
use crate::http::action;
use crate::http::answer::Answer;
use crate::http::request::{self, Content};
use crate::http::route::Route;
use crate::mcp::events::EventReader;
use crate::mcp::message::Message;
use crate::mcp::tools::Tools;
use crate::settings::Settings;
use crate::stored::{self, decode_http, encode_http};

const SETTINGS: &str = r#"
    route = [{ path = "/a/x{id}.json/{*rest}", scope = "{id}/{query.q}/{body.to}/{rest}" }]
    tool = [{ name = "send", scope = "{tool}/{arguments.to.0}", intent = "{arguments.to.0}" }]"#;

/// Returns whether any parser has accepted the input. Panics if an invariant is broken.
#[must_use]
pub fn parse(input: &[u8]) -> bool {
    [settings, http_write, tool_call, events, stored_answer]
        .map(|parser| parser(input))
        .contains(&Some(()))
}

fn rules(text: &str) -> Option<(Route, Tools)> {
    let mut settings = Settings::parse(text).ok()?;
    let tools = Tools::new(&settings, None).ok()?;
    Some((Route::new(settings.route.pop()?, "").ok()?, tools))
}

fn settings(input: &[u8]) -> Option<()> {
    rules(str::from_utf8(input).ok()?).map(drop)
}

/// Parses the input as an HTTP write: a line with the target, a line with the content type, and the
/// body.
fn http_write(input: &[u8]) -> Option<()> {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let request = hyper::Request::post(lines.next()?).header("content-type", lines.next()?);
    let (head, body) = request.body(lines.next()?).ok()?.into_parts();
    request::screen(&head).ok()?;
    let path = request::segments(head.uri.path(), false).ok()?;
    assert!(
        path.iter()
            .all(|segment| !segment.contains(['/', '\\']) && !["", ".", ".."].contains(&&**segment))
    );
    let content = Content::of(&head, body).ok()?;
    let (route, _) = rules(SETTINGS)?;
    let rule = route.rule.as_ref()?;
    let captures = route.matches(&head.method, &path)?;
    action::of_write(Credentials::default(), rule, &head, &content, &captures)
        .ok()
        .map(drop)
}

/// Checks that an independent parser finds the same tool in the forwarded message, and no
/// certificate.
fn tool_call(input: &[u8]) -> Option<()> {
    let message = Message::parse(&Bytes::copy_from_slice(input)).ok()?;
    let forwarded: serde_json::Value = serde_json::from_slice(&message.bytes).ok()?;
    assert_eq!(forwarded["method"] == "tools/call", message.tool.is_some());
    assert!(forwarded["params"]["_meta"]["epochd/certificate"].is_null());
    let tool = message.tool.as_ref()?;
    assert!(
        forwarded["params"]["name"]
            .as_str()
            .is_none_or(|name| name == tool)
    );
    rules(SETTINGS)?
        .1
        .action(&message, Credentials::default())
        .ok()
        .map(drop)
}

/// Checks that the size of the chunks does not change which events are read.
fn events(input: &[u8]) -> Option<()> {
    let whole = EventReader::default().push(input);
    let mut reader = EventReader::default();
    assert_eq!(
        whole,
        input
            .chunks(1)
            .flat_map(|chunk| reader.push(chunk))
            .collect::<Vec<_>>()
    );
    whole.first().map(drop)
}

fn stored_answer(input: &[u8]) -> Option<()> {
    assert!(!stored::ending(input).is_empty());
    let encode = |answer: Answer| encode_http(answer.status(), answer.headers(), answer.body());
    let encoded = encode(decode_http(input)?);
    assert_eq!(decode_http(&encoded).map(encode), Some(encoded));
    Some(())
}
