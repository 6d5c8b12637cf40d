//! A running node: its listeners, and how it ends.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::middleware;
use epoch_machine::WAITS_MAX;
use epoch_proto::raft::lease_service_server::LeaseServiceServer;
use epoch_proto::raft::vouch_service_server::VouchServiceServer;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use crate::api::{self, Api, Origin};
use crate::connections::Connections;
use crate::metrics::ConnectionMetrics;
use crate::node::{LeaseNotes, Node, Voucher, WATCHES_MAX};
use crate::raft::{PEER_MESSAGE_BYTES_MAX, PEER_WINDOW_BYTES};
use crate::seed::Seed;
use crate::settings::{Settings, SettingsError};
use crate::tls::{self, ClientTls, Terms};

/// How long a stopping leader spends on handing over.
const DRAIN_WITHIN: Duration = Duration::from_secs(4);
/// How much of that it waits for its elected successor to serve.
const SUCCESSOR_SERVES_WITHIN: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(5);
/// Calls under way on one connection at most. HTTP/2 holds back what is beyond without a word, so this is
/// more than can last: all waits of a cluster and all watches of a node. Each of these has a limit of its
/// own, and a refusal that names it.
const STREAMS_MAX: u32 = 1 << 20;
const _: () = assert!(WAITS_MAX + WATCHES_MAX < STREAMS_MAX as usize);
/// What a caller may send on one connection before this node has read it. The HTTP/2 library closes a
/// connection on which small messages wait that take half of this, at 256 bytes each: here 8,192, more than
/// come in between two looks at them.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// What a listener takes on one connection.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// How much of one call may be on its way; the HTTP/2 library's 1 MiB unless given.
    stream_window_bytes: Option<u32>,
    /// Calls that may come to nothing: cancelled before this node has looked at them (at a time), or
    /// against the rules of HTTP/2 (ever). On one more the connection is closed, and every other call on
    /// it ends.
    void_calls_max: usize,
}

/// A client may give up many calls at once and keep its waits, which the HTTP/2 library's 20 would cost it.
/// Without any limit strangers could fill the memory.
const OF_CLIENT: Limits = Limits {
    stream_window_bytes: None,
    void_calls_max: 1_024,
};
/// A peer passes on the calls of many clients, and what they cancel.
const OF_PEER: Limits = Limits {
    stream_window_bytes: Some(PEER_WINDOW_BYTES),
    void_calls_max: usize::MAX,
};
/// How long a stop waits for connections to end by themselves.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// A node with its listeners open.
#[derive(Debug)]
pub struct Server {
    node: Arc<Node>,
    tasks: TaskTracker,
    stop: CancellationToken,
    client_address: SocketAddr,
}

impl Server {
    /// Starts the node of a data folder. It serves once it has found a leader or become one.
    /// `hangup` asks it to read its certificates again; it does so by itself when they change.
    ///
    /// # Errors
    /// The folder has no seed, is in use, or does not open; an address cannot be listened on;
    /// certificates are missing or cannot be used.
    pub async fn start(settings: &Settings, hangup: Option<Signal>) -> anyhow::Result<Self> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let own = Seed::read(&settings.data_dir)?.addresses();
        let tls = ClientTls::open(settings.tls.as_ref(), &settings.data_dir)?;
        if tls.is_plaintext() {
            let client = settings.client_listen.as_ref().unwrap_or(&own.client);
            let admin = settings.admin_listen.as_ref().unwrap_or(&own.admin);
            for address in [client, admin] {
                plaintext_is_fit(address, settings.allow_plaintext).await?;
            }
        }
        let node = Node::start(settings, &tasks, &stop).await?;
        // If the caller gives up on the start, the node's tasks must not outlive it.
        let unless_started = stop.clone().drop_guard();
        let listen = async |given: &Option<String>, own: &str| {
            let (address, source) = match given {
                Some(address) => (address.as_str(), "its settings"),
                None => (own, "its seed.json"),
            };
            let listening = TcpListener::bind(address).await;
            listening.with_context(|| {
                format!(
                    "node {} cannot listen on {address}, as {source} says",
                    node.id
                )
            })
        };
        let listeners = async {
            let client = listen(&settings.client_listen, &own.client).await?;
            let peer = listen(&settings.peer_listen, &own.peer).await?;
            let admin = listen(&settings.admin_listen, &own.admin).await?;
            anyhow::Ok((client, peer, admin))
        };
        let (client, peer, admin) = match listeners.await {
            Ok(listeners) => listeners,
            Err(error) => {
                // The caller may remove the folder next, and a running node would die of that.
                drop(unless_started);
                node.consensus.stop().await;
                return Err(error);
            }
        };
        let client_address = client.local_addr()?;
        let server = Self {
            node,
            tasks,
            stop: unless_started.disarm(),
            client_address,
        };
        server.watch_certificates(&tls, hangup);
        server.serve_peers(peer);
        server.serve_clients(client, tls.clone())?;
        server.serve_admin(admin, tls);
        server.tasks.close();
        Ok(server)
    }

    /// Where clients are served.
    #[must_use]
    pub fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Whether an acquire through this node would succeed now, as `/readyz` says.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.node.readiness().is_ok()
    }

    /// Hands the leadership on, if this node leads and another can take it over: so a planned stop
    /// costs no election. Takes 4 s at most.
    pub async fn drain(&self) {
        let consensus = &self.node.consensus;
        let Some(leadership) = consensus.leading() else {
            return;
        };
        let ends = Instant::now() + DRAIN_WITHIN;
        let successor = match consensus.successor(None).await {
            Ok(node) => node,
            Err(nobody) => return tracing::info!("the leadership is not handed on: {nobody}"),
        };
        // It logs its own failure, after which the node may stop too.
        if consensus.hand_over(successor).await.is_err() {
            return;
        }
        // The successor asks a majority when sessions were last renewed, and may need this node for it.
        let ends = ends.min(Instant::now() + SUCCESSOR_SERVES_WITHIN);
        while !self.node.is_succeeded(leadership) && Instant::now() < ends {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    /// Ends the node: no new calls, the core stopped, the log closed.
    pub async fn stop(self) {
        self.stop.cancel();
        self.node.consensus.stop().await;
        if tokio::time::timeout(STOP_WITHIN, self.tasks.wait())
            .await
            .is_err()
        {
            tracing::info!("connections were cut off after {STOP_WITHIN:?}");
        }
    }

    fn serve_peers(&self, listener: TcpListener) {
        let api = Api::new(Arc::clone(&self.node), Origin::Peer);
        let voucher = VouchServiceServer::new(Voucher(Arc::clone(&self.node)));
        let notes = LeaseServiceServer::new(LeaseNotes(Arc::clone(&self.node)))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let routes = Routes::new(self.node.consensus.peer_service())
            .add_service(voucher)
            .add_service(notes);
        let router = api::public_routes(&api, routes)
            .prepare()
            .into_axum_router();
        let identified = router.layer(middleware::from_fn_with_state(api, api::identify_by_peer));
        let routes = Routes::from(identified);
        let tls = self.node.consensus.tls().clone();
        let metrics = &self.node.metrics.peer_connections;
        self.serve(metrics, listener, tls, routes, OF_PEER);
    }

    fn serve_clients(&self, listener: TcpListener, tls: ClientTls) -> anyhow::Result<()> {
        let routes = Routes::from(self.client_router()?);
        let metrics = &self.node.metrics.client_connections;
        self.serve(metrics, listener, tls, routes, OF_CLIENT);
        Ok(())
    }

    /// What clients reach, for who has a request at hand, and no connection: fuzz targets.
    ///
    /// # Errors
    /// The descriptors for reflection are damaged.
    #[doc(hidden)]
    pub fn client_router(&self) -> anyhow::Result<axum::Router> {
        let api = Api::new(Arc::clone(&self.node), Origin::Client);
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(epoch_proto::PUBLIC_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .build_v1()?;
        let (reporter, health) = tonic_health::server::health_reporter();
        let node = Arc::clone(&self.node);
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = report_health(node, reporter) => {}
                () = stop.cancelled() => {}
            }
        });
        let routes = api::public_routes(&api, Routes::new(reflection).add_service(health));
        Ok(api::router(api, routes.prepare().into_axum_router()))
    }

    fn serve(
        &self,
        metrics: &ConnectionMetrics,
        listener: TcpListener,
        terms: impl Terms,
        routes: Routes,
        limits: Limits,
    ) {
        let stop = self.stop.clone();
        let failed = self.node.metrics.handshakes_failed.clone();
        let name = metrics.listener;
        let connections = Connections::new(metrics.clone());
        let incoming = tls::incoming(listener, terms, connections, failed);
        self.tasks.spawn(async move {
            let served = tonic::transport::Server::builder()
                .accept_http1(true)
                .max_concurrent_streams(STREAMS_MAX)
                .initial_stream_window_size(limits.stream_window_bytes)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .http2_max_pending_accept_reset_streams(Some(limits.void_calls_max))
                .http2_max_local_error_reset_streams(Some(limits.void_calls_max))
                .http2_keepalive_interval(Some(Duration::from_secs(10)))
                .http2_keepalive_timeout(Some(Duration::from_secs(10)))
                .layer(tower::layer::layer_fn(api::Deadline))
                .add_routes(routes)
                .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
                .await;
            if let Err(error) = served {
                crate::fatal::stop(&format!("the {name} listener has ended: {error}"));
            }
        });
    }

    fn serve_admin(&self, listener: TcpListener, tls: ClientTls) {
        let api = Api::new(Arc::clone(&self.node), Origin::Client);
        let routes = Routes::from(api::admin_router(api));
        let metrics = &self.node.metrics.admin_connections;
        self.serve(metrics, listener, tls, routes, OF_CLIENT);
    }

    fn watch_certificates(&self, clients: &ClientTls, hangup: Option<Signal>) {
        let mut watched = vec![self.node.consensus.tls().reload()];
        watched.extend(clients.reload());
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = tls::watch(watched, hangup) => {}
                () = stop.cancelled() => {}
            }
        });
    }
}

/// Whether clients or metrics may be served in plaintext at this address: where only this host
/// reaches it, or it is said to be wanted.
async fn plaintext_is_fit(address: &str, allowed: bool) -> anyhow::Result<()> {
    let resolved = tokio::net::lookup_host(address).await;
    let mut resolved = resolved.with_context(|| format!("{address} cannot be listened on"))?;
    if resolved.all(|address| address.ip().is_loopback()) {
        return Ok(());
    }
    if allowed {
        tracing::warn!(
            address,
            "serving in plaintext where others than this host can reach it: whoever is on the way \
             reads session ids and certificates, and can act on them"
        );
        return Ok(());
    }
    anyhow::bail!(SettingsError(format!(
        "{address} can be reached from other hosts, and there is no certificate to serve with: give \
         --tls-cert and --tls-key (or [tls] in the settings file, or tls/server.pem and \
         tls/server-key.pem in the data folder), or listen on 127.0.0.1. --allow-plaintext serves \
         without TLS, for where something else keeps others out"
    )))
}

/// Keeps the standard health service in step with `/readyz`. Never ends.
async fn report_health(node: Arc<Node>, reporter: tonic_health::server::HealthReporter) {
    use tonic_health::ServingStatus;
    const INTERVAL: Duration = Duration::from_millis(100);
    loop {
        let status = match node.readiness() {
            Ok(()) => ServingStatus::Serving,
            Err(_unready) => ServingStatus::NotServing,
        };
        // The empty name is the server as a whole.
        reporter.set_service_status("", status).await;
        tokio::time::sleep(INTERVAL).await;
    }
}
