//! MCP over streamable HTTP.
//!
//! **Invariant:** a client cannot cut the gateway off from a fenced call's result. Cancellations
//! are not forwarded, the end of a session waits for this gateway's calls in it, and the gateway
//! resumes a broken event stream itself. Otherwise each impatient client would leave a call in
//! doubt.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde_json::Value;

use super::cancellation::{Instead, TASKS_GET, Tasks};
use super::events::EventReader;
use super::message::{Message, as_utf8, one_line, response_id};
use super::mirror::{self, HEADER_MISMATCH};
use super::result::INVALID_REQUEST;
use super::tools::Tools;
use super::transport::{Request, Response, Transport};
use super::{call, read_barrier, result};
use crate::effect::{Effect, EffectTable, failure_code};
use crate::gate::{Failure, Gate};
use crate::http::access::Admitted;
use crate::http::answer::{self, Answer, set, typed, whole};
use crate::http::body::Body;
use crate::http::relay::{self, Relay};
use crate::http::request::{media_type, summary};
use crate::http::site::Site;
use crate::http::upstream::{Reply, is_event_stream};
use crate::refusal::{Refusal, excerpt};

const JSON: &str = "application/json";
const METHOD_NOT_FOUND: &str = "-32601";
const RESUME_AFTER: Duration = Duration::from_millis(250);
const RESUME_PAUSE_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn post(
    gate: &Arc<Gate>,
    site: &Arc<Site>,
    tools: &Tools,
    head: &Parts,
    body: Bytes,
) -> hyper::Response<Body> {
    let message = match parse(head, &body) {
        Ok(message) => message,
        Err((code, refusal)) => {
            gate.report_refusal(&refusal, &summary(head), None).await;
            let mut answer = typed(JSON, result::malformed(&body, code, &refusal));
            *answer.status_mut() = StatusCode::BAD_REQUEST;
            set(answer.headers_mut(), "epoch-reason", refusal.reason);
            return whole(answer);
        }
    };
    // A cancelled tool may still act, but its server sends no result. The call may be at another
    // gateway, so drop all cancellations, as the protocol allows.
    if message.cancels.is_some() {
        let mut answer = Answer::default();
        *answer.status_mut() = StatusCode::ACCEPTED;
        return whole(answer);
    }
    if !tools.fences(&message) {
        return pass_unfenced(gate, site, tools, head, message).await;
    }
    let action = site
        .credentials(head)
        .and_then(|credentials| tools.action(&message, credentials));
    let effects = tools.effects(&message);
    let call = |relay| {
        let transport = Streamable {
            site: Arc::clone(site),
            head: head.clone(),
            relay,
            effects,
            _session: site.sessions.enter(&head.headers),
        };
        call::pass(Arc::clone(gate), action, message, transport).map(|response| match response {
            Response::Message(message) => Ok(typed(JSON, message)),
            Response::Rejected(answer) => Ok(answer),
        })
    };
    relay::respond(call, |message| event(&message)).await
}

async fn pass_unfenced(
    gate: &Arc<Gate>,
    site: &Site,
    tools: &Tools,
    head: &Parts,
    message: Message,
) -> hyper::Response<Body> {
    let access = read_barrier::access(&message);
    let operation = || excerpt(&message.operation());
    let credentials = || Ok(message.credentials(site.credentials(head)?));
    let policy = site.policy();
    let admitted = match policy.admit(gate, access, operation, credentials).await {
        Ok(admitted) => admitted,
        Err(refusal) if message.method.is_some() && !message.id.is_null() => {
            return whole(typed(JSON, read_barrier::refused(&message, &refusal)));
        }
        // Only a request can get a JSON-RPC response.
        Err(refusal) => return whole(answer::refused(&refusal)),
    };
    metrics::counter!("epoch_gateway_reads_total").increment(1);
    let timeout = site.settings.rule.timeout();
    match site.tasks.intercept(&message, tools) {
        None => {
            site.upstream
                .pass(admitted, head, message.bytes, timeout)
                .await
        }
        Some(Instead::Respond(response)) => whole(typed(JSON, response)),
        Some(Instead::Ask { task, question }) => {
            let mut head = head.clone();
            mirror::of_task(&mut head.headers, TASKS_GET, &task);
            site.upstream.pass(admitted, &head, question, timeout).await
        }
    }
}

/// Ends a session at the server, but only after the session's open calls have ended. The caller
/// does not have to wait for those calls.
pub(crate) async fn delete(
    admitted: Admitted,
    site: Arc<Site>,
    head: Parts,
) -> hyper::Response<Body> {
    let is_busy = site.sessions.open_call(&head.headers).is_some();
    let deleting = async move {
        while let Some(call) = site.sessions.open_call(&head.headers) {
            call.cancelled().await;
        }
        site.upstream
            .pass(admitted, &head, Bytes::new(), site.settings.rule.timeout())
            .await
    };
    if !is_busy {
        return deleting.await;
    }
    tokio::spawn(deleting);
    whole(Answer::default())
}

/// Parses the message, and checks its headers. An error comes with its JSON-RPC code.
fn parse(head: &Parts, body: &Bytes) -> Result<Message, (i32, Refusal)> {
    let invalid = |refusal| (INVALID_REQUEST, refusal);
    if media_type(&head.headers).map_err(invalid)? != JSON {
        let advice = "send Content-Type: application/json, uncompressed and in UTF-8";
        return Err(invalid(Refusal::invalid(advice)));
    }
    let message = Message::parse(body).map_err(invalid)?;
    mirror::check(&head.headers, &message).map_err(|refusal| (HEADER_MISMATCH, refusal))?;
    Ok(message)
}

/// Formats a server-sent event. It has no id, because the gateway resumes a stream itself, and
/// would miss the result if the client resumed it.
fn event(data: &[u8]) -> Bytes {
    match data {
        [] => ":\n\n".into(),
        _ => [b"event: message\ndata: ", &one_line(data)[..], b"\n"]
            .concat()
            .into(),
    }
}

struct Streamable {
    site: Arc<Site>,
    /// The head of the caller's request, with its session and credentials.
    head: Parts,
    relay: Relay,
    effects: EffectTable,
    _session: Option<tokio_util::sync::DropGuard>,
}

impl Transport for Streamable {
    type Rejection = Answer;

    const CAN_RECOVER: bool = true;

    async fn exchange(
        &mut self,
        request: Request<'_>,
        id: &Value,
        message: Bytes,
    ) -> Result<Response<Answer>, Failure> {
        let mut outgoing = self.site.upstream.request(&self.head, message);
        let permit = match request {
            Request::Call(permit) => Some(permit),
            Request::Poll { method, task } => {
                mirror::of_task(outgoing.headers_mut(), method, task);
                None
            }
        };
        let is_poll = permit.is_none();
        let response = self.site.upstream.call(outgoing, permit).await?;
        if is_poll && is_transient(response.status()) {
            return Err(Failure::Lost(format!(
                "the server answered {}",
                response.status()
            )));
        }
        if response.status().is_success() && is_event_stream(response.headers()) {
            return self.read_events(response, id).await.map(Response::Message);
        }
        let (head, body) = response.into_parts();
        let body = body.whole(self.site.settings.body_bytes_max()).await?;
        let code = failure_code(&body);
        let is_response = response_id(&body).as_ref() == Some(id);
        let may_be_tools =
            is_response && matches!(self.effects.of(&code), Effect::Done | Effect::Failed);
        match (
            head.status.as_u16(),
            self.effects.listed(head.status.as_str()),
        ) {
            (200..300, _) | (_, Some(Effect::Done | Effect::Failed)) if is_response => {
                Ok(Response::Message(as_utf8(&body)))
            }
            // Servers also use these HTTP statuses for errors that the tool itself raised.
            (400, None) if may_be_tools => Ok(Response::Message(as_utf8(&body))),
            (404, None) if may_be_tools && code == METHOD_NOT_FOUND => {
                Ok(Response::Message(as_utf8(&body)))
            }
            (300..500, None) | (_, Some(Effect::NotDone)) => {
                Ok(Response::Rejected(Answer::from_parts(head, body)))
            }
            _ => Err(Failure::Lost(format!(
                "the server answered {} without a result",
                head.status
            ))),
        }
    }

    fn tasks(&self) -> &Tasks {
        &self.site.tasks
    }

    async fn answer_early(&mut self, response: Bytes) {
        self.relay.end(typed(JSON, response)).await;
    }
}

impl Streamable {
    /// Relays the server's notifications and requests until the response comes.
    async fn read_events(
        &mut self,
        mut response: hyper::Response<Reply>,
        id: &Value,
    ) -> Result<Bytes, Failure> {
        let lost = |cause: &str| Failure::Lost(format!("the server's stream {cause}"));
        let mut resume = self.head.clone();
        resume.method = Method::GET;
        mirror::clear(&mut resume.headers);
        while response.status().is_success() {
            let (mut head, mut body) = response.into_parts();
            head.headers.remove("content-length");
            let mut reader = EventReader::default();
            while let Ok(Some(chunk)) = body.chunk().await {
                for data in reader.push(&chunk) {
                    if response_id(data.as_bytes()).as_ref() == Some(id) {
                        // Read on to the stream's end, so that the connection can be reused.
                        tokio::spawn(tokio::time::timeout(RESUME_AFTER, body.whole(1_024)));
                        return Ok(data.into());
                    }
                    self.relay.stream(&head, event(data.as_bytes())).await;
                }
                if reader.buffered_bytes() > self.site.settings.body_bytes_max() {
                    return Err(lost("has a message above body_max"));
                }
            }
            if let Some(last) = reader.last_id {
                set(&mut resume.headers, "last-event-id", last);
            } else if !resume.headers.contains_key("last-event-id") {
                break;
            }
            response = self.resume(&resume).await;
        }
        Err(lost("ended without a result"))
    }

    /// Asks for the rest of a stream, until the server answers or the gate gives the call up.
    async fn resume(&self, head: &Parts) -> hyper::Response<Reply> {
        let mut pause = RESUME_AFTER;
        loop {
            tokio::time::sleep(pause).await;
            let request = self.site.upstream.request(head, Bytes::new());
            match self.site.upstream.call(request, None).await {
                Ok(response) if !is_transient(response.status()) => return response,
                _ => pause = RESUME_PAUSE_MAX.min(pause * 2),
            }
        }
    }
}

/// Whether the gateway's own request may succeed later. A server says 409 until it has noticed that
/// the earlier stream is broken.
fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 409 | 425 | 429 | 500 | 502..)
}
