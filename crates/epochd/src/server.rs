//! A running node: its three listeners, and its shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use epoch_machine::WAITS_MAX;
use epoch_proto::raft::lease_service_server::LeaseServiceServer;
use epoch_proto::raft::vouch_service_server::VouchServiceServer;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use crate::api;
use crate::connections::Connections;
use crate::metrics::ConnectionMetrics;
use crate::node::{Cosigner, Node, RenewalServer, WATCHES_MAX};
use crate::raft::{PEER_MESSAGE_BYTES_MAX, PEER_WINDOW_BYTES};
use crate::seed::Seed;
use crate::settings::{Settings, SettingsError};
use crate::tls::{self, ClientTls, ListenerTls};

/// How long a stopping leader spends on transferring the leadership.
const DRAIN_WITHIN: Duration = Duration::from_secs(4);
/// How much of that it waits for its elected successor to serve.
const SUCCESSOR_SERVES_WITHIN: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(5);
/// The most concurrent calls on one connection. HTTP/2 silently delays calls beyond this, so it
/// exceeds all long-lived calls together: a cluster's waits and a node's watches. Those have their
/// own limits, with refusals that name them.
const STREAMS_MAX: u32 = 1 << 20;
const _: () = assert!(WAITS_MAX + WATCHES_MAX < STREAMS_MAX as usize);
/// How much a caller may send on one connection before this node reads it. The HTTP/2 library
/// closes a connection whose unread small messages take half of this, at 256 bytes each. That is
/// 8,192 messages here, more than arrive between two reads.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// A listener's limits for each connection.
#[derive(Debug, Clone, Copy)]
struct Http2Limits {
    /// Unread bytes of one call; `None` for the HTTP/2 library's 1 MiB.
    stream_window_bytes: Option<u32>,
    /// The limit both on calls that were cancelled before this node accepted them (at one time),
    /// and on calls that broke the rules of HTTP/2 (in total). One more closes the connection, with
    /// all its calls.
    reset_streams_max: usize,
}

/// A client may cancel many calls at once, and with the HTTP/2 library's limit of 20 it would lose
/// its waits. Without any limit, strangers could fill the memory.
const CLIENT_LIMITS: Http2Limits = Http2Limits {
    stream_window_bytes: None,
    reset_streams_max: 1_024,
};
/// A peer forwards the calls of many clients, and their cancellations.
const PEER_LIMITS: Http2Limits = Http2Limits {
    stream_window_bytes: Some(PEER_WINDOW_BYTES),
    reset_streams_max: usize::MAX,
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
    page_url: String,
}

impl Server {
    /// Starts the node of a data folder. It serves once it has found a leader or become one. It
    /// reloads its certificates on `hangup`, and when they change.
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
                check_plaintext(address, settings.allow_plaintext).await?;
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
            let id = node.id;
            listening
                .with_context(|| format!("node {id} cannot listen on {address}, as {source} says"))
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
        let scheme = if tls.is_plaintext() { "http" } else { "https" };
        let server = Self {
            page_url: format!("{scheme}://{}/ui", admin.local_addr()?),
            client_address: client.local_addr()?,
            node,
            tasks,
            stop: unless_started.disarm(),
        };
        let mut reloadable = vec![server.node.consensus.tls().reloadable()];
        reloadable.extend(tls.reloadable());
        server.spawn(tls::reload_on_change(reloadable, hangup));
        server.serve_peers(peer);
        let (metrics, clients) = (&server.node.metrics, server.client_router()?);
        server.serve(
            &metrics.client_connections,
            client,
            tls.clone(),
            clients,
            CLIENT_LIMITS,
        );
        let operators = api::admin_router(&server.node, !tls.is_plaintext(), server.stop.clone());
        server.serve(
            &metrics.admin_connections,
            admin,
            tls,
            operators,
            CLIENT_LIMITS,
        );
        server.tasks.close();
        Ok(server)
    }

    /// Where clients are served.
    #[must_use]
    pub fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// The address of the node's page.
    #[must_use]
    pub fn page_url(&self) -> &str {
        &self.page_url
    }

    /// Whether an acquire through this node would succeed now, as `/readyz` says.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.node.readiness().is_ok()
    }

    /// Transfers the leadership, if this node leads and has a successor, so that a planned stop
    /// costs no election. Takes at most 4 s.
    pub async fn drain(&self) {
        let consensus = &self.node.consensus;
        let Some(leadership) = consensus.leading() else {
            return;
        };
        let ends = Instant::now() + DRAIN_WITHIN;
        let successor = match consensus.successor(None).await {
            Ok(node) => node,
            Err(why) => return tracing::info!("the leadership is not transferred: {why}"),
        };
        // It logs its own failure, after which the node may stop too.
        if consensus.hand_over(successor).await.is_err() {
            return;
        }
        // The successor asks a majority for the sessions' renewal times, and may need this node for
        // that.
        let ends = ends.min(Instant::now() + SUCCESSOR_SERVES_WITHIN);
        while !self.node.is_succeeded(leadership) && Instant::now() < ends {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    /// Stops accepting calls, stops consensus, and closes the log.
    pub async fn stop(self) {
        self.stop.cancel();
        self.node.consensus.stop().await;
        let ended = tokio::time::timeout(STOP_WITHIN, self.tasks.wait()).await;
        if ended.is_err() {
            tracing::info!("connections were cut off after {STOP_WITHIN:?}");
        }
        self.node.traces.stop().await;
    }

    fn serve_peers(&self, listener: TcpListener) {
        let voucher = VouchServiceServer::new(Cosigner(Arc::clone(&self.node)));
        let notes = LeaseServiceServer::new(RenewalServer(Arc::clone(&self.node)))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let routes = Routes::new(self.node.consensus.peer_service())
            .add_service(voucher)
            .add_service(notes);
        let router = api::peer_router(&self.node, routes);
        let tls = self.node.consensus.tls().clone();
        let metrics = &self.node.metrics.peer_connections;
        self.serve(metrics, listener, tls, router, PEER_LIMITS);
    }

    /// The client listener's router. Fuzz targets call it without a connection.
    ///
    /// # Errors
    /// The descriptors for reflection are damaged.
    #[doc(hidden)]
    pub fn client_router(&self) -> anyhow::Result<Router> {
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(epoch_proto::PUBLIC_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .build_v1()?;
        let (reporter, health) = tonic_health::server::health_reporter();
        self.spawn(report_health(Arc::clone(&self.node), reporter));
        let others = Routes::new(reflection).add_service(health);
        Ok(api::client_router(&self.node, others))
    }

    fn serve(
        &self,
        metrics: &ConnectionMetrics,
        listener: TcpListener,
        tls: impl ListenerTls,
        router: Router,
        limits: Http2Limits,
    ) {
        let stop = self.stop.clone();
        let failed = self.node.metrics.handshakes_failed.clone();
        let name = metrics.listener;
        let connections = Connections::new(metrics.clone());
        let incoming = tls::incoming(listener, tls, connections, failed);
        self.tasks.spawn(async move {
            let served = tonic::transport::Server::builder()
                .accept_http1(true)
                .max_concurrent_streams(STREAMS_MAX)
                .initial_stream_window_size(limits.stream_window_bytes)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .http2_max_pending_accept_reset_streams(Some(limits.reset_streams_max))
                .http2_max_local_error_reset_streams(Some(limits.reset_streams_max))
                .http2_keepalive_interval(Some(Duration::from_secs(10)))
                .http2_keepalive_timeout(Some(Duration::from_secs(10)))
                .layer(tower::layer::layer_fn(api::GrpcDeadline))
                .add_routes(router.into())
                .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
                .await;
            if let Err(error) = served {
                crate::fatal::stop(&format!("the {name} listener has ended: {error}"));
            }
        });
    }

    /// Runs a background task until the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(task));
    }
}

/// Allows plaintext on a loopback address, or if the operator asked for it.
async fn check_plaintext(address: &str, allowed: bool) -> anyhow::Result<()> {
    let resolved = tokio::net::lookup_host(address).await;
    let mut resolved = resolved.with_context(|| format!("{address} cannot be listened on"))?;
    if resolved.all(|address| address.ip().is_loopback()) {
        return Ok(());
    }
    if allowed {
        tracing::warn!(
            address,
            "serving in plaintext on an address that other hosts can reach: anyone on the network \
             path can read and use session ids and certificates"
        );
        return Ok(());
    }
    anyhow::bail!(SettingsError(format!(
        "{address} can be reached from other hosts, and there is no certificate to serve with: give \
         --tls-cert and --tls-key (or [tls] in the settings file, or tls/server.pem and \
         tls/server-key.pem in the data folder), or listen on 127.0.0.1. --allow-plaintext serves \
         without TLS, for networks that are secured otherwise"
    )))
}

/// Keeps the standard health service in step with `/readyz`. Never returns.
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
