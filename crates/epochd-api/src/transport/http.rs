//! The JSON form of the RPCs.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequest, FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use epoch_proto::{duration, v1};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::body::JsonBody;
use super::proxies::JsonProxy;
use super::unary::{Encoding, Handled, PreparedCall};
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse::OPEN_A_SESSION;

/// The media type of a stream with one JSON object a line.
pub(crate) const NDJSON: &str = "application/x-ndjson";

/// The header that stops nginx from holding a stream back until a buffer is full.
pub const UNBUFFERED: [(&str, &str); 1] = [("x-accel-buffering", "no")];

impl FromRequestParts<Self> for Api {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, api: &Self) -> std::result::Result<Self, !> {
        Ok(api.for_caller(&parts.extensions))
    }
}

/// Parses a request from `Input`, and pairs it with its handler.
type FromJson<Input> = for<'a> fn(&'a Api, &Input) -> Result<PreparedCall<'a>>;

/// Routes an RPC whose request is the JSON body.
pub(crate) fn from_body<R: Handled + DeserializeOwned>(method: MethodFilter) -> MethodRouter<Api> {
    route(method, |api, body: &JsonBody| {
        Ok(body.parse::<R>()?.prepare(api, Encoding::Json))
    })
}

/// Routes an RPC whose request is the URL's query.
pub(crate) fn from_query<R: Handled + DeserializeOwned>(method: MethodFilter) -> MethodRouter<Api> {
    route(method, |api, uri: &Uri| {
        Ok(query::<R>(uri)?.prepare(api, Encoding::Json))
    })
}

/// Builds the route of an RPC. `prepare` is a function pointer, so that axum's generic code is not
/// compiled again for each RPC.
fn route<Input, Via>(method: MethodFilter, prepare: FromJson<Input>) -> MethodRouter<Api>
where
    Input: FromRequest<Api, Via> + Send + 'static,
    Via: 'static,
{
    on(method, async move |api: Api, input: Input| {
        let call = prepare(&api, &input);
        respond(&api, call).await
    })
}

/// Runs the handler of a parsed request, and replies in JSON.
fn reply<R: Handled>(api: &Api, request: Result<R>) -> impl Future<Output = Response> {
    respond(
        api,
        request.map(|request| request.prepare(api, Encoding::Json)),
    )
}

async fn respond(api: &Api, call: Result<PreparedCall<'_>>) -> Response {
    let reply = async { api.run(call?).await }.await;
    let json = HeaderValue::from_static("application/json");
    let with_type = |body| ([(header::CONTENT_TYPE, json)], body);
    api.count_refusal(reply).map(with_type).into_response()
}

/// Parses a URL's query. Refuses one that is not UTF-8.
pub fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T> {
    let invalid = |why: String| ApiError::invalid(format_args!("the query: {why}"));
    // Check the encoding here, because the query's parser would replace invalid UTF-8 with U+FFFD, and
    // so merge two distinct names.
    let decoded = percent_encoding::percent_decode_str(uri.query().unwrap_or_default());
    let text = decoded.decode_utf8();
    text.map_err(|error| invalid(error.to_string()))?;
    let Query(query) = Query::try_from_uri(uri).map_err(|error| invalid(error.body_text()))?;
    Ok(query)
}

type SessionPath = std::result::Result<Path<String>, PathRejection>;

fn session_id(path: SessionPath) -> Result<String> {
    path.map(|Path(id)| id)
        .map_err(|error| ApiError::invalid(format_args!("the path: {}", error.body_text())))
}

/// Sets a field that the URL carries. The body may repeat it, but not contradict it.
fn set_from_url(name: &str, field: &mut String, in_url: String) -> Result<()> {
    if !field.is_empty() && *field != in_url {
        let why = "the body and the URL differ: give it in the URL only";
        return Err(ApiError::field(name, why));
    }
    *field = in_url;
    Ok(())
}

/// Serves an acquire. Behind a proxy, a long wait is ended with 503 before the proxy times out, and
/// the caller resumes it with another call.
pub(crate) async fn acquire(mut api: Api, proxy: JsonProxy, body: JsonBody) -> Response {
    let request = body.parse::<v1::AcquireRequest>().map_err(explain_session);
    // A wait can last for hours, and must not keep its set of scopes for that long.
    drop(body);
    let wait = request
        .as_ref()
        .ok()
        .and_then(|request| request.wait.as_ref());
    let wait = Duration::from_millis(wait.and_then(duration::to_ms).unwrap_or(0));
    if !proxy.cuts(wait) {
        return reply(&api, request).await;
    }
    api.keeps_wait_deadline = true;
    let detail = "the wait goes on, but a proxy would now end this call; send the same call again \
                  at once, to keep the place in the queue";
    Box::pin(proxy.limit(reply(&api, request), detail)).await
}

/// Replaces "unknown field" if an acquire has a field of a session. Its caller expects a lock service
/// without sessions.
fn explain_session(error: ApiError) -> ApiError {
    match error.faulty_field() {
        Some(field @ ("holder" | "ttl")) => {
            let why = format_args!("it belongs to a session, not to an acquire; {OPEN_A_SESSION}");
            ApiError::field(field, why)
        }
        _ => error,
    }
}

/// Serves one keepalive. The session id is in the path, and the body may be empty or `null`.
pub(crate) async fn keep_alive(api: Api, path: SessionPath, body: JsonBody) -> Response {
    let reply = async {
        let id = session_id(path)?;
        let mut request: v1::KeepAliveRequest = body.parse_optional()?;
        set_from_url("session_id", &mut request.session_id, id)?;
        api.keep_alive(request).await
    };
    api.count_refusal(reply.await).map(Json).into_response()
}

pub(crate) async fn keep_alive_many(api: Api, body: JsonBody) -> Result<impl IntoResponse> {
    #[derive(Deserialize, Serialize)]
    #[serde(deny_unknown_fields)]
    struct Many<T> {
        keepalives: Vec<T>,
    }
    let replies = async {
        let Many { keepalives } = body.parse()?;
        api.keep_alive_many(keepalives).await
    };
    let keepalives = api.count_refusal(replies.await)?;
    Ok(Json(Many { keepalives }))
}

pub(crate) async fn close(api: Api, path: SessionPath) -> Response {
    let request = session_id(path).map(|session_id| v1::CloseRequest { session_id });
    reply(&api, request).await
}

pub(crate) async fn get_session(api: Api, path: SessionPath, uri: Uri) -> Response {
    #[derive(Deserialize, Default)]
    #[serde(default, deny_unknown_fields)]
    struct SessionQuery {
        limit: u32,
        page: Option<String>,
    }
    let request = session_id(path).and_then(|session_id| {
        let SessionQuery { limit, page } = query(&uri)?;
        Ok(v1::GetSessionRequest {
            session_id,
            limit,
            page,
        })
    });
    reply(&api, request).await
}

/// Serves a record's put. The scope is in the query, as it is for a read; the other fields are in
/// the body.
pub(crate) async fn put_record(api: Api, uri: Uri, body: JsonBody) -> Response {
    /// Unlike protobuf, JSON can tell a missing value from an empty one. A forgotten value must not
    /// empty the record.
    #[derive(Deserialize)]
    struct HasValue {
        value: Option<IgnoredAny>,
    }
    let request = query(&uri).and_then(|v1::GetRecordRequest { scope }| {
        let mut request: v1::PutRecordRequest = body.parse()?;
        set_from_url("scope", &mut request.scope, scope)?;
        if body.parse::<HasValue>()?.value.is_none() {
            let why = r#"it is missing; give the value in base64, or "" for an empty one"#;
            return Err(ApiError::field("value", why));
        }
        Ok(request)
    });
    reply(&api, request).await
}

pub(crate) async fn delete_record(api: Api, uri: Uri, body: JsonBody) -> Response {
    let request = query(&uri).and_then(|v1::GetRecordRequest { scope }| {
        let mut request: v1::DeleteRecordRequest = body.parse()?;
        set_from_url("scope", &mut request.scope, scope)?;
        Ok(request)
    });
    reply(&api, request).await
}

/// Streams one JSON object a line. A refusal is the last line, as `{"error": …}`.
pub(crate) async fn watch(api: Api, uri: Uri) -> Result<impl IntoResponse> {
    let replies = api.count_refusal(async { api.watch(query(&uri)?).await }.await)?;
    Ok(ndjson(replies.map(|reply| match reply {
        Ok(reply) => serde_json::to_string(&reply),
        Err(error) => serde_json::to_string(&serde_json::json!({"error": {
            "reason": error.reason.as_str(),
            "detail": error.message,
        }})),
    })))
}

pub(crate) async fn losses(api: Api, path: SessionPath) -> Result<impl IntoResponse> {
    let lines = api.count_refusal(async { api.losses(&session_id(path)?).await }.await)?;
    Ok(ndjson(lines.map(|line| serde_json::to_string(&line))))
}

pub(crate) async fn losses_of_many(api: Api, body: JsonBody) -> Result<impl IntoResponse> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Sessions {
        #[serde(alias = "sessionIds")]
        session_ids: Vec<String>,
    }
    let lines = async {
        let Sessions { session_ids } = body.parse()?;
        api.losses_of_many(session_ids).await
    };
    let lines = api.count_refusal(lines.await)?;
    Ok(ndjson(lines.map(|line| serde_json::to_string(&line))))
}

fn ndjson(lines: impl Stream<Item = serde_json::Result<String>> + Send + 'static) -> Response {
    let headers = [
        (header::CONTENT_TYPE, NDJSON),
        // A proxy that compresses or caches the stream would hold its lines back.
        (header::CACHE_CONTROL, "no-store, no-transform"),
    ];
    let body = Body::from_stream(lines.map_ok(|line| line + "\n"));
    (headers, UNBUFFERED, body).into_response()
}

/// Serves `/`, which tells a newcomer where the API's description is. It needs no credential.
///
/// Tools find the description in the `Link` header (RFC 8631).
pub(crate) async fn index() -> impl IntoResponse {
    let link = [(header::LINK, r#"<openapi.json>; rel="service-desc""#)];
    let text = "This is an epochd node. GET /openapi.json describes its JSON API. This port also \
                serves gRPC, with reflection.\n";
    (link, text)
}

/// Serves a backup, or 503 if taking the snapshot would outlast a proxy's time-out.
pub(crate) async fn backup(api: Api, proxy: JsonProxy, uri: Uri) -> Response {
    let detail = "the snapshot takes longer than a proxy waits; use `epochctl backup save`, or \
                  call a node directly";
    let file = async { backup_file(api, uri).await.into_response() };
    proxy.limit(file, detail).await
}

/// Streams the snapshot file. A read error cuts the body short of its `Content-Length`.
async fn backup_file(api: Api, uri: Uri) -> Result<impl IntoResponse> {
    let backup = async { api.backup(query(&uri)?).await };
    let (total_bytes, chunks) = api.count_refusal(backup.await)?;
    let content_type = [(header::CONTENT_TYPE, "application/octet-stream")];
    let length = [(header::CONTENT_LENGTH, total_bytes)];
    let chunks = futures::TryStreamExt::map_err(chunks, |error| error.message);
    Ok((content_type, length, Body::from_stream(chunks)))
}

/// Serves the node's status. The URL's query is ignored.
pub(crate) async fn status(api: Api) -> Response {
    reply(&api, Ok(v1::StatusRequest {})).await
}

pub(crate) async fn bundle(api: Api, uri: Uri) -> Response {
    cacheable(&api, reply(&api, query::<v1::BundleRequest>(&uri)).await)
}

pub(crate) async fn jwks(api: Api) -> Response {
    cacheable(&api, Json(api.jwks()).into_response())
}

/// Lets caches keep a reply that contains public keys, but not a refusal.
fn cacheable(api: &Api, response: Response) -> Response {
    let policy = match response.status().is_success() {
        true => format!("public, max-age={}", api.key_cache_age_s()),
        false => "no-store".to_owned(),
    };
    ([(header::CACHE_CONTROL, policy)], response).into_response()
}

/// Serves `/readyz`, which succeeds if this node could serve an acquire now.
pub(crate) async fn ready(api: Api) -> Result<&'static str> {
    api.node.readiness()?;
    Ok("ok")
}
