//! Sends client requests to a real node that has no leader. The node routes and parses each
//! request, and then refuses it as unavailable.

use std::sync::LazyLock;

use axum::body::Body;
use axum::http::{Request, Response, StatusCode, header};
use bytes::{BufMut as _, BytesMut};
use epochd::offline::init::{FirstPorts, InitOptions, create_cluster, on_one_host};
use epochd::server::{ClientService, Server};
use epochd::settings::{NodeArgs, Settings, Storage, Timing};
use futures::{FutureExt as _, StreamExt as _};
use tokio::runtime::{Builder, Runtime};

/// One node of three, without its peers.
struct LoneNode {
    runtime: Runtime,
    service: ClientService,
    _server: Server,
}

static NODE: LazyLock<LoneNode> = LazyLock::new(|| LoneNode::start().expect("a node that starts"));

impl LoneNode {
    fn start() -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let folder = tempfile::tempdir()?;
        let nodes = on_one_host("127.0.0.1", 3, FirstPorts::default())?;
        let mut folders = create_cluster(folder.path(), &nodes, &InitOptions::open())?;
        let free = Some("127.0.0.1:0".to_owned());
        let defaults: NodeArgs = serde_json::from_str(r#"{"data_dir": "."}"#)?;
        let settings = Settings {
            task_retention: epochd_machine::TaskRetention::default(),
            data_dir: folders.swap_remove(0),
            client_listen: free.clone(),
            peer_listen: free.clone(),
            admin_listen: free,
            // The node never campaigns, so only the requests decide what it does.
            timing: Timing {
                heartbeat_ms: 1_000_000_000,
                election_min_ms: 3_000_000_000,
                election_max_ms: 4_000_000_000,
            },
            storage: Storage {
                snapshot_log_bytes: None,
                log_segment_bytes: 1 << 20,
            },
            tls: None,
            allow_plaintext: false,
            ticket: None,
            collector: None,
            backups: None,
            history: defaults.settings()?.history,
            issuer_credentials: Vec::new(),
        };
        let (server, service) = runtime.block_on(async {
            let server = Server::start(&settings, None).await?;
            let service = server.client_service()?;
            anyhow::Ok((server, service))
        })?;
        // Remove the folder now, so that nothing is left behind when libFuzzer kills the process.
        // That is safe, because the node writes no entries and keeps its files open.
        drop(folder);
        Ok(Self {
            runtime,
            service,
            _server: server,
        })
    }

    /// Sends a request, and returns the response with the part of its body that is ready. It does
    /// not wait for the rest, because the body of a watch never ends.
    fn answer(&self, request: Request<Body>) -> (Response<()>, Vec<u8>) {
        self.runtime.block_on(async {
            let answering = self
                .service
                .clone()
                .respond(request.map(tonic::body::Body::new));
            let (parts, body) = answering.await.into_parts();
            let mut frames = Body::new(body).into_data_stream().fuse();
            let mut body = Vec::new();
            // Batched calls run in tasks, which start at the first poll.
            for _ in 0..4 {
                while let Some(Some(Ok(frame))) = frames.next().now_or_never() {
                    body.extend_from_slice(&frame);
                }
                tokio::task::yield_now().await;
            }
            (Response::from_parts(parts, ()), body)
        })
    }
}

/// Sends the input as an HTTP request. The input has a line with the method and target, then header
/// lines, an empty line, and the body.
pub(crate) fn http(input: &[u8]) -> bool {
    let Some(request) = read(input) else {
        return false;
    };
    let (answer, body) = NODE.answer(request);
    let status = answer.status();
    assert!(
        status != StatusCode::INTERNAL_SERVER_ERROR,
        "{status}: {}",
        String::from_utf8_lossy(&body)
    );
    let content_type = answer.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|value| value == "application/problem+json") && !body.is_empty() {
        let problem: serde_json::Value = serde_json::from_slice(&body).expect("a JSON document");
        let has = |member: &str| problem.get(member).is_some_and(|value| value.is_string());
        assert!(has("reason") && has("detail"), "{problem}");
    }
    // A request that is refused only because there is no leader was parsed successfully.
    status.is_success() || status == StatusCode::SERVICE_UNAVAILABLE
}

fn read(input: &[u8]) -> Option<Request<Body>> {
    let at = input.windows(2).position(|pair| pair == b"\n\n");
    let (head, body) = input.split_at(at.unwrap_or(input.len()));
    let mut lines = str::from_utf8(head).ok()?.split('\n');
    let (method, target) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(target);
    for line in lines {
        let (name, value) = line.split_once(':')?;
        request = request.header(name, value.trim());
    }
    let body = body.get(2..).unwrap_or_default().to_vec();
    request.body(body.into()).ok()
}

/// Sends the input as a gRPC call. The input has a line with the call's path, and then the message.
pub(crate) fn grpc(input: &[u8]) -> bool {
    let Some(at) = input.iter().position(|byte| *byte == b'\n') else {
        return false;
    };
    let (path, message) = input.split_at(at);
    let message = message.get(1..).unwrap_or_default();
    let Ok(length) = u32::try_from(message.len()) else {
        return false;
    };
    let mut body = BytesMut::new();
    body.put_u8(0);
    body.put_u32(length);
    body.put_slice(message);
    let request = Request::post(path)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .body(body.freeze().into());
    let Ok(request) = request else {
        return false;
    };
    let (answer, body) = NODE.answer(request);
    // 14 is UNAVAILABLE. A stream sends its status in the trailers instead.
    let status = answer.headers().get("grpc-status");
    status.is_some_and(|status| status == "14") || (status.is_none() && !body.is_empty())
}
