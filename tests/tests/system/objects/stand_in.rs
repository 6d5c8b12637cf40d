//! This module defines a small S3 server in memory, with the quirks of real ones. It checks no
//! signature.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use epoch_guard::object::ObjectGuard;
use http::{Method, StatusCode};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use uuid::Uuid;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Quirks {
    /// The server checks this conditional header before it reads the body, but not again
    /// afterwards. SeaweedFS 4.09 does that.
    pub(super) checks_early: Option<&'static str>,
    /// The server serves nothing else while it reads a body.
    pub(super) locks: bool,
    /// The server returns ETags in quotes, but matches them only without quotes, as Ceph does.
    pub(super) wants_unquoted: bool,
    /// The server denies every write, as it would for a reader's keys.
    pub(super) is_read_only: bool,
    /// The server answers this many writes with 503 if another write has overtaken them: their
    /// condition held before the body was read, but not afterwards.
    pub(super) failures: u32,
    /// The server refuses this many writes of a pointer although their condition holds.
    pub(super) conflicts: u32,
}

/// The method, the path and the body's length of each request.
#[derive(Debug, Default)]
pub(super) struct Requests(pub(super) Vec<(Method, String, usize)>);

impl Requests {
    pub(super) fn count(&self, wanted: &Method, part: &str) -> usize {
        let requests = self.0.iter();
        requests
            .filter(|(method, path, _)| method == wanted && path.contains(part))
            .count()
    }

    pub(super) fn bytes(&self, part: &str) -> usize {
        let requests = self.0.iter().filter(|(_, path, _)| path.contains(part));
        requests.map(|(.., bytes)| bytes).sum()
    }
}

#[derive(Default)]
struct Memory {
    quirks: Quirks,
    /// The ETag and the content at each path.
    objects: BTreeMap<String, (String, Bytes)>,
    requests: Requests,
}

pub(super) struct S3StandIn {
    pub(super) guard: ObjectGuard,
    memory: Arc<Mutex<Memory>>,
    _server: JoinSet<std::io::Result<()>>,
}

impl S3StandIn {
    pub(super) async fn start(quirks: Quirks) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let memory = Arc::new(Mutex::new(Memory {
            quirks,
            ..Memory::default()
        }));
        let router = Router::new()
            .fallback(serve)
            .with_state(Arc::clone(&memory));
        let mut _server = JoinSet::new();
        _server.spawn(axum::serve(listener, router).into_future());
        let options = [
            ("endpoint", &*endpoint),
            // Override any proxy that the environment names.
            ("proxy_url", &*endpoint),
            ("access_key_id", "test-key"),
            ("secret_access_key", "test-secret"),
            ("ec2_metadata_disabled", "true"),
        ];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let guard = ObjectGuard::open("s3://bucket", options)?;
        Ok(Self {
            guard,
            memory,
            _server,
        })
    }

    pub(super) async fn change(&self, quirks: Quirks) {
        self.memory.lock().await.quirks = quirks;
    }

    /// The requests since the last call.
    pub(super) async fn take_requests(&self) -> Requests {
        std::mem::take(&mut self.memory.lock().await.requests)
    }

    pub(super) async fn is_empty(&self) -> bool {
        self.memory.lock().await.objects.is_empty()
    }
}

async fn serve(State(shared): State<Arc<Mutex<Memory>>>, request: Request) -> Response {
    let length = request.headers().get("content-length");
    let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
    let seen = (
        request.method().clone(),
        request.uri().path().to_owned(),
        length.unwrap_or(0),
    );
    shared.lock().await.requests.0.push(seen);
    if request.method() == Method::PUT {
        return put(&shared, request).await;
    }
    // Answer every list request with an empty list. That is enough, because the guard lists a scope
    // only if it has no pointer.
    if request.uri().query().is_some() {
        return "<ListBucketResult/>".into_response();
    }
    let objects = &mut shared.lock().await.objects;
    if request.method() == Method::DELETE {
        objects.remove(request.uri().path());
    }
    match objects.get(request.uri().path()).cloned() {
        Some((etag, content)) => ([("etag", etag)], content).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn put(shared: &Mutex<Memory>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let condition_holds = |memory: &Memory| {
        let stored = memory.objects.get(head.uri.path());
        match (head.headers.get("if-match"), stored) {
            (Some(given), Some((etag, _))) if memory.quirks.wants_unquoted => {
                given == etag.trim_matches('"')
            }
            (Some(given), Some((etag, _))) => given == etag.as_str(),
            (Some(_), None) => false,
            (None, _) => stored.is_none() || !head.headers.contains_key("if-none-match"),
        }
    };
    let memory = shared.lock().await;
    let quirks = memory.quirks;
    let held_early = condition_holds(&memory);
    let kept_lock = quirks.locks.then_some(memory);
    let Ok(content) = axum::body::to_bytes(body, usize::MAX).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    if quirks.is_read_only {
        let error = "<Error><Code>AccessDenied</Code></Error>";
        return (StatusCode::FORBIDDEN, error).into_response();
    }
    let mut memory = match kept_lock {
        Some(memory) => memory,
        None => shared.lock().await,
    };
    if !condition_holds(&memory) {
        let checks_early = quirks
            .checks_early
            .is_some_and(|name| head.headers.contains_key(name));
        if !(held_early && checks_early) {
            return StatusCode::PRECONDITION_FAILED.into_response();
        }
        if memory.quirks.failures > 0 {
            memory.quirks.failures -= 1;
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
    }
    if memory.quirks.conflicts > 0 && head.uri.path().ends_with("/pointer.json") {
        memory.quirks.conflicts -= 1;
        return StatusCode::PRECONDITION_FAILED.into_response();
    }
    let etag = format!("\"{}\"", Uuid::new_v4());
    memory
        .objects
        .insert(head.uri.path().to_owned(), (etag.clone(), content));
    [("etag", etag)].into_response()
}
