//! A running node: its three listeners, and its shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, Response};
use epochd_consensus::Addresses;
use epochd_consensus::offline::has_been_served;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::service::Routes;

#[doc(hidden)]
pub use epochd_api::ClientService;
use epochd_api::{AdminService, PeerService};
use epochd_net::connections::{self, Connections, FileBudget, Http2Limits};
use epochd_net::tls::{self, ClientTls, ListenerTls, PeerTls};
use epochd_node::bootstrap::BootstrapFile;
use epochd_node::{Foundation, Node};

use crate::enrolment::{self, Desk};
use crate::listeners::{BoundSockets, ListenPlan, Listeners};
use crate::settings::Settings;

/// How long a stopping leader spends on transferring the leadership.
const DRAIN_WITHIN: Duration = Duration::from_secs(4);
/// How long, within [`DRAIN_WITHIN`], a stopping leader waits for its elected successor to serve.
const SUCCESSOR_SERVES_WITHIN: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(5);
/// How long a stop waits for connections to end by themselves.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// A node with its listeners open.
#[derive(Debug)]
pub struct Server {
    node: Arc<Node>,
    tasks: TaskTracker,
    stop: CancellationToken,
    client_address: SocketAddr,
    admin_address: SocketAddr,
    page_url: String,
}

impl Server {
    /// Starts the node of a data folder. The node serves once it has found a leader or become one.
    /// It reloads its certificates on `hangup`, and when they change.
    ///
    /// # Errors
    /// Fails if the folder has no bootstrap file, is in use or cannot be opened; if an address
    /// cannot be listened on; or if certificates are missing or unusable.
    pub async fn start(settings: &Settings, hangup: Option<Signal>) -> anyhow::Result<Self> {
        let files = FileBudget::of_process(1);
        Self::start_within(files, &mut BoundSockets::new(), settings, hangup).await
    }

    /// Like [`start`](Self::start), for a node that shares its process's budget of open files with
    /// other nodes.
    pub(crate) async fn start_within(
        files: FileBudget,
        bound: &mut BoundSockets,
        settings: &Settings,
        hangup: Option<Signal>,
    ) -> anyhow::Result<Self> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let own = BootstrapFile::stored_addresses(&settings.data_dir)?;
        let tls = ClientTls::open(settings.tls.as_ref(), &settings.data_dir)?;
        let plan_for =
            |own: &Addresses| ListenPlan::new(settings, own, enrolment::interfaces(settings));
        // Check a new folder's settings now, so that a refusal leaves the folder untouched. A
        // folder that has served is checked later, because its addresses may have changed.
        if tls.is_plaintext() && !settings.allow_plaintext && !has_been_served(&settings.data_dir) {
            plan_for(&own).check_plaintext(false).await?;
        }
        let (foundation, peer_tls) = Foundation::open(&settings.data_dir)?;
        enrolment::keep_out_of_git(&settings.data_dir);
        let desk = Desk::of_member(settings, &tls, &peer_tls)?;
        let node = Node::start(foundation, settings.node_config(), &tasks, &stop).await?;
        // If the caller gives up on the start, the node's tasks must not outlive it.
        let unless_started = stop.clone().drop_guard();
        let listeners = async {
            node.consensus.view_loaded().await;
            // Do not ask the peers for addresses if the sockets were bound beforehand. That happens
            // only in a new cluster, whose nodes would not answer yet.
            if bound.is_empty() {
                tls::look_up_peers(node.consensus.other_members().into_values()).await;
                node.consensus.ask_for_addresses().await;
            }
            let mut plan = plan_for(&node.consensus.take_own_addresses());
            let members = node.consensus.view_now().members;
            plan.open_to_members(&members).await?;
            if tls.is_plaintext() {
                plan.check_plaintext(settings.allow_plaintext).await?;
            }
            anyhow::Ok(plan.bind(bound).await?)
        };
        let Listeners {
            client,
            peer,
            admin,
        } = match listeners.await {
            Ok(listeners) => listeners,
            Err(error) => {
                // Stop the node before returning: the caller may remove the folder next, and a
                // running node would then end the process.
                drop(unless_started);
                node.consensus.stop().await;
                return Err(error);
            }
        };
        let scheme = if tls.is_plaintext() { "http" } else { "https" };
        let server = Self {
            page_url: format!("{scheme}://{}/ui", admin.local_addr()?),
            client_address: client.local_addr()?,
            admin_address: admin.local_addr()?,
            node,
            tasks,
            stop: unless_started.disarm(),
        };
        let mut reloadable = vec![peer_tls.reloadable()];
        reloadable.extend(tls.reloadable());
        let consensus = server.node.consensus.clone();
        server.spawn(crate::platform::watch_vm_generation(consensus.clone()));
        let report = move |in_use| consensus.set_tls_certificates(in_use);
        server.spawn(tls::reload_on_change(reloadable, hangup, report));
        server.serve_peers(peer, peer_tls, files.peer);
        let metrics = &server.node.metrics;
        let clients = server.client_service_with(desk)?;
        server.serve(
            Connections::new(metrics.client_connections.clone(), files.client),
            client,
            tls.clone(),
            Http2Limits::CLIENT,
            move |client, request| clients.clone().respond_to(Some(client), request),
        );
        let page = epochd_api::ui::router(server.node.id, !tls.is_plaintext(), server.stop.clone());
        let operators = AdminService::new(&server.node, page);
        server.serve(
            Connections::new(metrics.admin_connections.clone(), files.admin),
            admin,
            tls,
            Http2Limits::CLIENT,
            move |client, request| operators.clone().respond_to(client, request),
        );
        server.spawn_upkeep(settings);
        server.tasks.close();
        Ok(server)
    }

    /// Starts fetching issuers' keys, watching the disk, and taking backups.
    fn spawn_upkeep(&self, settings: &Settings) {
        let node = || Arc::clone(&self.node);
        let data_dir = || settings.data_dir.clone();
        self.spawn(epochd_node::access::issuer_keys::run(node()));
        self.spawn(epochd_node::monitoring::disk_space::watch_data(
            node(),
            data_dir(),
        ));
        if let Some(backups) = settings.backups.clone() {
            self.spawn(epochd_node::backup_schedule::run(
                node(),
                backups,
                data_dir(),
            ));
        }
    }

    /// Where clients are served.
    #[must_use]
    pub fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Where metrics and the page are served.
    pub(crate) fn admin_address(&self) -> SocketAddr {
        self.admin_address
    }

    /// The address of the node's page.
    #[must_use]
    pub fn page_url(&self) -> &str {
        &self.page_url
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Whether this node is ready, as `/readyz` says.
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
        // If `hand_over` fails, it logs that itself, and the node goes on to stop anyway.
        let handing = tokio::time::timeout_at(ends, consensus.hand_over(successor));
        if !matches!(handing.await, Ok(Ok(_))) {
            return;
        }
        // Keep running for a moment: the successor asks a majority for the sessions' renewal times,
        // and may need this node for that.
        let ends = ends.min(Instant::now() + SUCCESSOR_SERVES_WITHIN);
        while !self.node.is_succeeded(leadership) && Instant::now() < ends {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    /// Stops accepting calls, stops consensus, and closes the log.
    pub async fn stop(self) {
        self.stop.cancel();
        // End the keepalive streams with a refusal, in the same way as waits and watches end.
        self.node.notices.end_all();
        let stopping = async { tokio::join!(self.node.consensus.stop(), self.tasks.wait()) };
        if tokio::time::timeout(STOP_WITHIN, stopping).await.is_err() {
            tracing::info!("connections or a flush were cut off after {STOP_WITHIN:?}");
        }
        self.node.traces.stop().await;
    }

    fn serve_peers(&self, listener: TcpListener, tls: PeerTls, sockets: usize) {
        let peers = PeerService::new(&self.node);
        let respond = move |peer, request| peers.clone().respond_to(peer, request);
        let connections = Connections::new(self.node.metrics.peer_connections.clone(), sockets);
        self.serve(connections, listener, tls, Http2Limits::PEER, respond);
    }

    /// Builds the service that the client listener serves. Fuzz targets call this service without a
    /// connection.
    ///
    /// # Errors
    /// Fails if the descriptors for gRPC reflection are damaged.
    #[doc(hidden)]
    pub fn client_service(&self) -> anyhow::Result<ClientService> {
        self.client_service_with(None)
    }

    fn client_service_with(&self, desk: Option<Arc<Desk>>) -> anyhow::Result<ClientService> {
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(epoch_proto::PUBLIC_DESCRIPTORS)
            .register_encoded_file_descriptor_set(epoch_proto::batch::DESCRIPTORS)
            .register_encoded_file_descriptor_set(epoch_proto::ERROR_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .build_v1()?;
        let (reporter, health) = tonic_health::server::health_reporter();
        self.spawn(report_health(Arc::clone(&self.node), reporter));
        let others = Routes::from(desk.map(Desk::router).unwrap_or_default());
        let others = others.add_service(reflection).add_service(health);
        Ok(ClientService::new(&self.node, others))
    }

    fn serve<T: ListenerTls, F: Future<Output = Response<Body>> + Send + 'static>(
        &self,
        connections: Arc<Connections>,
        listener: TcpListener,
        tls: T,
        limits: Http2Limits,
        respond: impl Fn(T::Identity, Request<Body>) -> F + Clone + Send + 'static,
    ) {
        let failed = self.node.metrics.handshakes_failed.clone();
        let incoming = tls::incoming(listener, tls, connections, failed);
        let tasks = self.tasks.clone();
        let stop = self.stop.clone();
        self.tasks
            .spawn(connections::serve(incoming, limits, respond, tasks, stop));
    }

    /// Runs a background task until the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(task));
    }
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
        // In the health service, the empty name stands for the server as a whole.
        reporter.set_service_status("", status).await;
        epochd_consensus::clock::next_tick(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
