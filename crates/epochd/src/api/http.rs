//! The calls over JSON, with JWKS and health beside them.

use axum::Router;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{FromRequestParts, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use epoch_core::Reason;
use epoch_proto::v1;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::access::{self, About};
use super::body::Body;
use super::credential::Credential;
use super::failure::Failure;
use super::{Api, Result};
use crate::connections::{Answer, LongAnswer};
use crate::tls::{PeerName, TlsIdentity};

/// Names the leader's client address in every answer.
const LEADER_HEADER: HeaderName = HeaderName::from_static("epochd-leader");
/// The JSON surface, to be merged with the gRPC routes; `layered` gets all of them.
pub(crate) fn router(api: Api, grpc: Router) -> Router {
    let json = Router::new()
        .route("/v1/sessions", post(open).get(list_sessions))
        .route("/v1/sessions/{id}", delete(close).get(session))
        .route("/v1/sessions/{id}/keepalive", post(keep_alive))
        .route("/v1/acquire", post(acquire))
        .route("/v1/acquire-many", post(acquire_many))
        .route("/v1/cancel-wait", post(cancel_wait))
        .route("/v1/release", post(release))
        .route("/v1/transfer", post(transfer))
        .route("/v1/certify", post(certify))
        .route("/v1/revoke", post(revoke))
        .route("/v1/scope", get(scope))
        .route("/v1/scopes", get(scopes))
        .route("/v1/watch", get(watch))
        .route(
            "/v1/record",
            get(record).put(put_record).delete(delete_record),
        )
        .route("/v1/bundle", get(bundle).post(put_bundle))
        .route("/v1/keys", get(keys))
        .route("/v1/keys/rotate", post(rotate))
        .route("/v1/keys/retire", post(retire))
        .route("/v1/statement", post(put_statement))
        .route("/v1/permissions", get(list_permissions))
        .route("/v1/permissions/grant", post(grant_permission))
        .route("/v1/permissions/revoke", post(revoke_permission))
        .route("/v1/tokens/add", post(add_token))
        .route("/v1/tokens/remove", post(remove_token))
        .route("/v1/limits", post(set_limits))
        .route("/v1/audit", get(audit))
        .route("/v1/cluster", get(cluster))
        .route("/v1/backup", get(backup))
        .route("/v1/members", get(members))
        .route("/v1/members/add", post(add_member))
        .route("/v1/members/promote", post(promote_member))
        .route("/v1/members/remove", post(remove_member))
        .route("/v1/leader/transfer", post(transfer_leader))
        .route("/v1/format/raise", post(raise_format))
        .route("/.well-known/jwks.json", get(jwks))
        .route("/livez", get(|| async { "ok" }))
        .route("/readyz", get(ready))
        .method_not_allowed_fallback(no_such_method)
        .with_state(api.clone());
    json.merge(grpc)
        .fallback(no_such_path)
        .layer(middleware::from_fn(identify_client))
        .layer(middleware::from_fn_with_state(api, name_leader))
}

/// What the admin listener serves.
pub(crate) fn admin_router(api: Api) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .with_state(api)
        .layer(middleware::from_fn(identify_client))
}

async fn metrics(api: Api) -> Response {
    match api.counted(api.admit(access::METRICS, About::Nothing)) {
        Ok(_operator) => api.node.metrics.render().into_response(),
        Err(failure) => failure.into_response(),
    }
}

/// Puts what a client shows of itself beside its request, which is under way until it is answered.
async fn identify_client(mut request: Request, next: Next) -> Response {
    let identity = request.extensions().get::<TlsIdentity>().cloned();
    let uris = identity.as_ref().map(|identity| &*identity.uris);
    let credential = Credential::of_client(request.headers(), uris.unwrap_or_default());
    request.extensions_mut().insert(credential);
    let under_way = identity.and_then(|identity| identity.place.begin());
    let long = LongAnswer::default();
    request.extensions_mut().insert(long.clone());
    let answer = next.run(request).await;
    Answer::to(under_way, long, answer)
}

/// Puts what another node says of a caller beside the request that it passes on. A node that was removed
/// is heard no more, whatever certificate it has.
pub(crate) async fn identify_by_peer(
    State(api): State<Api>,
    mut request: Request,
    next: Next,
) -> Response {
    let sender = request.extensions().get::<PeerName>().copied();
    if let Some(removed) = sender.filter(|sender| api.node.state.read().is_removed(sender.node)) {
        let why = format!(
            "node {} was removed from the cluster: leave it off",
            removed.node
        );
        return tonic::Status::permission_denied(why).into_http::<axum::body::Body>();
    }
    let credential = Credential::of_peer(request.headers());
    request.extensions_mut().insert(credential);
    next.run(request).await
}

/// The calls, for whoever makes the request.
impl FromRequestParts<Self> for Api {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        parts: &mut Parts,
        api: &Self,
    ) -> std::result::Result<Self, Self::Rejection> {
        Ok(api.asked_by(&parts.extensions))
    }
}

async fn name_leader(State(api): State<Api>, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let leader = api
        .leader_address()
        .and_then(|address| HeaderValue::try_from(address).ok());
    if let Some(leader) = leader {
        response.headers_mut().insert(LEADER_HEADER, leader);
    }
    response
}

/// gRPC clients are answered in their own way.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

async fn no_such_path(request: Request) -> Response {
    let path = request.uri().path();
    let failure = if is_grpc(request.headers()) {
        Failure::unimplemented(&format!("the method {path}"))
    } else {
        Failure::new(Reason::NotFound, format_args!("there is no {path}"))
    };
    if is_grpc(request.headers()) {
        return tonic::Status::from(failure).into_http::<axum::body::Body>();
    }
    failure.into_response()
}

async fn no_such_method(request: Request) -> Response {
    let failure = Failure {
        reason: Reason::NotFound,
        message: format!(
            "{} is not a method of {}; use the one that is",
            request.method(),
            request.uri().path()
        ),
        details: Vec::new(),
    };
    failure.problem(StatusCode::METHOD_NOT_ALLOWED)
}

/// The session id of a path.
fn parse_id(path: std::result::Result<Path<String>, PathRejection>) -> Result<String> {
    let Path(id) = path.map_err(|rejection| {
        Failure::new(
            Reason::InvalidArgument,
            format_args!("the path: {}", rejection.body_text()),
        )
    })?;
    Ok(id)
}

fn parse_query<T>(query: std::result::Result<Query<T>, QueryRejection>) -> Result<T> {
    let Query(query) = query.map_err(|rejection| {
        Failure::new(
            Reason::InvalidArgument,
            format_args!("the query: {}", rejection.body_text()),
        )
    })?;
    Ok(query)
}

/// Refuses what would be read with U+FFFD in its place: two names must never become one.
fn check_query(uri: &Uri) -> Result<()> {
    let query = uri.query().unwrap_or_default();
    match percent_encoding::percent_decode_str(query).decode_utf8() {
        Ok(_text) => Ok(()),
        Err(error) => Err(Failure::new(
            Reason::InvalidArgument,
            format_args!("the query: {error}"),
        )),
    }
}

impl Api {
    fn json<T: Serialize>(&self, result: Result<T>) -> Response {
        match self.counted(result) {
            Ok(answer) => axum::Json(answer).into_response(),
            Err(failure) => failure.into_response(),
        }
    }
}

macro_rules! calls {
    ($($handler:ident => $call:ident;)*) => {
        $(async fn $handler(api: Api, body: Body) -> Response {
            let result = match body.parse() {
                Ok(request) => api.$call(request).await,
                Err(failure) => Err(failure),
            };
            api.json(result)
        })*
    };
}

calls! {
    open => open;
    acquire => acquire;
    acquire_many => acquire_many;
    cancel_wait => cancel_wait;
    release => release;
    transfer => transfer;
    certify => certify;
    revoke => revoke;
    put_bundle => put_bundle;
    rotate => rotate;
    retire => retire;
    put_statement => put_statement;
    grant_permission => grant_permission;
    revoke_permission => revoke_permission;
    add_token => add_token;
    remove_token => remove_token;
    set_limits => set_limits;
    add_member => add_member;
    promote_member => promote_member;
    remove_member => remove_member;
    transfer_leader => transfer_leader;
    raise_format => raise_format;
}

/// The session is in the path, and the body may be empty.
async fn keep_alive(api: Api, path: IdPath, body: Body) -> Response {
    let parsed = parse_id(path).and_then(|id| {
        let mut request = match body.is_empty() {
            true => v1::KeepAliveRequest::default(),
            false => body.parse()?,
        };
        from_url("session_id", &mut request.session_id, id)?;
        Ok(request)
    });
    let result = match parsed {
        Ok(request) => api.keep_alive(request).await,
        Err(failure) => Err(failure),
    };
    api.json(result)
}

#[derive(serde::Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct SessionQuery {
    limit: u32,
    page: Option<String>,
}

async fn session(api: Api, path: IdPath, uri: Uri, query: Query_<SessionQuery>) -> Response {
    let parsed = parse_id(path).and_then(|id| {
        check_query(&uri)?;
        Ok((id, parse_query(query)?))
    });
    let result = match parsed {
        Ok((session_id, SessionQuery { limit, page })) => {
            let request = v1::GetSessionRequest {
                session_id,
                limit,
                page,
            };
            api.get_session(request).await
        }
        Err(failure) => Err(failure),
    };
    api.json(result)
}

/// Protobuf cannot tell a missing value from an empty one. JSON can, and a forgotten value must not
/// empty the record.
#[derive(serde::Deserialize)]
struct HasValue {
    value: Option<IgnoredAny>,
}

/// A record's scope is in the query, as it is when it is read; what is written is in the body.
async fn put_record(api: Api, uri: Uri, query: ScopeQuery, body: Body) -> Response {
    let parsed = scope_of(&uri, query).and_then(|scope| {
        let mut request: v1::PutRecordRequest = body.parse()?;
        from_url("scope", &mut request.scope, scope)?;
        match body.parse::<HasValue>()?.value {
            Some(_) => Ok(request),
            None => Err(Failure::field(
                "value",
                r#"it is missing; give the value in base64, or "" for an empty one"#,
            )),
        }
    });
    let result = match parsed {
        Ok(request) => api.put_record(request).await,
        Err(failure) => Err(failure),
    };
    api.json(result)
}

async fn delete_record(api: Api, uri: Uri, query: ScopeQuery, body: Body) -> Response {
    let parsed = scope_of(&uri, query).and_then(|scope| {
        let mut request: v1::DeleteRecordRequest = body.parse()?;
        from_url("scope", &mut request.scope, scope)?;
        Ok(request)
    });
    let result = match parsed {
        Ok(request) => api.delete_record(request).await,
        Err(failure) => Err(failure),
    };
    api.json(result)
}

fn scope_of(uri: &Uri, query: ScopeQuery) -> Result<String> {
    check_query(uri)?;
    Ok(parse_query(query)?.scope)
}

/// Sets a field that the URL carries. The body may repeat it, but not contradict it.
fn from_url(name: &str, field: &mut String, in_url: String) -> Result<()> {
    if !field.is_empty() && *field != in_url {
        let why = "the body and the URL differ: give it in the URL only";
        return Err(Failure::field(name, why));
    }
    *field = in_url;
    Ok(())
}

async fn close(api: Api, path: IdPath) -> Response {
    let result = match parse_id(path) {
        Ok(session_id) => api.close(v1::CloseRequest { session_id }).await,
        Err(failure) => Err(failure),
    };
    api.json(result)
}

type IdPath = std::result::Result<Path<String>, PathRejection>;
type ScopeQuery = Query_<v1::GetRecordRequest>;
type Query_<T> = std::result::Result<Query<T>, QueryRejection>;

macro_rules! reads {
    ($($handler:ident => $call:ident, $request:ident;)*) => {
        $(async fn $handler(
            api: Api,
            uri: Uri,
            query: Query_<v1::$request>,
        ) -> Response {
            let result = match check_query(&uri).and_then(|()| parse_query(query)) {
                Ok(request) => api.$call(request).await,
                Err(failure) => Err(failure),
            };
            api.json(result)
        })*
    };
}

reads! {
    scope => get, GetRequest;
    scopes => list, ListRequest;
    list_sessions => list_sessions, ListSessionsRequest;
    record => get_record, GetRecordRequest;
    keys => keys, KeysRequest;
    list_permissions => list_permissions, ListPermissionsRequest;
    audit => audit, AuditRequest;
    members => members, MembersRequest;
}

/// One JSON object a line, as they come; a refusal is the last line, as `{"error": …}`.
async fn watch(api: Api, uri: Uri, query: Query_<v1::WatchRequest>) -> Response {
    let request = check_query(&uri).and_then(|()| parse_query(query));
    let said = match request {
        Ok(request) => api.watch(request).await,
        Err(failure) => Err(failure),
    };
    let said = match api.counted(said) {
        Ok(said) => said,
        Err(failure) => return failure.into_response(),
    };
    let lines = futures::StreamExt::map(said, move |said| {
        let line = match api.counted(said) {
            Ok(said) => serde_json::to_string(&said),
            Err(failure) => serde_json::to_string(&serde_json::json!({"error": {
                "reason": failure.reason.as_str(),
                "detail": failure.message,
            }})),
        };
        line.map(|line| line + "\n")
    });
    let mut response = Response::new(axum::body::Body::from_stream(lines));
    let content_type = HeaderValue::from_static("application/x-ndjson");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

/// The file itself; cut off where the rest cannot be read.
async fn backup(api: Api) -> Response {
    let (total_bytes, chunks) = match api.counted(api.backup().await) {
        Ok(backup) => backup,
        Err(failure) => return failure.into_response(),
    };
    let headers = [
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/octet-stream"),
        ),
        (header::CONTENT_LENGTH, HeaderValue::from(total_bytes)),
    ];
    (headers, axum::body::Body::from_stream(chunks)).into_response()
}

async fn cluster(api: Api) -> Response {
    let status = api.status().await;
    api.json(status)
}

async fn bundle(api: Api, uri: Uri, query: Query_<v1::BundleRequest>) -> Response {
    let answer = match check_query(&uri).and_then(|()| parse_query(query)) {
        Ok(request) => api.bundle(request).await,
        Err(failure) => Err(failure),
    };
    let fresh_s = api.key_set_fresh_s();
    cached(api.json(answer), fresh_s)
}

async fn jwks(api: Api) -> Response {
    let fresh_s = api.key_set_fresh_s();
    cached(axum::Json(api.jwks()).into_response(), fresh_s)
}

/// An answer that caches may keep for so many seconds; a refusal they may not.
fn cached(mut response: Response, fresh_s: u64) -> Response {
    let kept = match response.status().is_success() {
        true => HeaderValue::try_from(format!("public, max-age={fresh_s}")),
        false => Ok(HeaderValue::from_static("no-store")),
    };
    if let Ok(kept) = kept {
        response.headers_mut().insert(header::CACHE_CONTROL, kept);
    }
    response
}

async fn ready(api: Api) -> Response {
    match api.node.readiness() {
        Ok(()) => "ok".into_response(),
        Err(unready) => Failure::from(unready).into_response(),
    }
}
