//! The listener, and the life of the process: start, reload and drain.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use arc_swap::ArcSwap;
use futures::FutureExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::body::Budget;
use super::checks;
use super::site::Site;
use crate::gate::Gate;
use crate::settings::{Settings, WrongSettings};

/// How long a connection may be idle. This is above the 60 s of common load balancers, so that they
/// close an idle connection first.
const IDLE_MAX: Duration = Duration::from_secs(75);
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// During a drain, how long reads and streams may continue after the last write has ended.
const LAST_ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// The largest request head. A certificate with nine signatures fits.
const HEAD_BYTES_MAX: usize = 128 * 1024;
const CONNECTIONS_MAX: u64 = 10_000;
const SECONDS_BUCKETS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0];

pub(crate) struct Server {
    pub(super) gate: Arc<Gate>,
    pub(super) site: ArcSwap<Site>,
    pub(super) budget: Budget,
    pub(super) metrics: PrometheusHandle,
    pub(super) reads: metrics::Counter,
    draining: CancellationToken,
}

pub(crate) async fn serve(flags: Settings, settings: Settings, stop: impl Future) -> Result<()> {
    let hangup = signal(SignalKind::hangup())?;
    let listen = settings
        .listen
        .as_deref()
        .map_or("127.0.0.1:7680", str::trim);
    let listen = format!(
        "{}{listen}",
        if listen.starts_with(':') {
            "0.0.0.0"
        } else {
            ""
        }
    );
    let address = lookup_host(&listen).await.ok().and_then(Iterator::min);
    let address = address
        .context(format!("listen is {listen:?}; write HOST:PORT"))
        .context(WrongSettings)?;
    let site = Site::new(settings, address.ip().is_loopback()).context(WrongSettings)?;
    let server = Arc::new(Server {
        metrics: PrometheusBuilder::new()
            .set_buckets(SECONDS_BUCKETS)?
            .install_recorder()?,
        reads: metrics::counter!("epoch_gateway_reads_total"),
        gate: Gate::open(&site.settings).await?,
        budget: Budget::new(site.settings.body_bytes_max()),
        site: ArcSwap::from_pointee(site),
        draining: CancellationToken::new(),
    });
    for result in ["done", "failed", "not_done", "in_doubt", "replayed"] {
        metrics::counter!("epoch_gateway_writes_total", "result" => result).increment(0);
    }
    server.site.load_full().upstream.look_up().await;
    let listener = TcpListener::bind(address)
        .await
        .context(format!("cannot listen on {address}"))?;
    tracing::info!(address = %listener.local_addr()?, "the gateway is listening");
    tokio::spawn(Arc::clone(&server).check_doubts());
    let connections = TaskTracker::new();
    tokio::select! {
        _ = stop => {}
        () = server.accept(listener, &connections) => {}
        () = server.follow_settings(&flags, hangup) => {}
    }
    tracing::info!("draining");
    server.draining.cancel();
    server.gate.drain().await;
    connections.close();
    let is_complete = timeout(LAST_ANSWERS_WITHIN, connections.wait())
        .await
        .is_ok();
    tracing::info!(is_complete, "drained");
    Ok(())
}

impl Server {
    /// Sends the checks of calls in doubt. Never returns.
    async fn check_doubts(self: Arc<Self>) {
        checks::run(&self.gate.ledger, &self.site).await;
    }

    /// Accepts and serves connections. Never returns.
    async fn accept(self: &Arc<Self>, listener: TcpListener, connections: &TaskTracker) {
        let places = Arc::new(Semaphore::new(connections_max()));
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            match listener.accept().await {
                Ok((mut stream, _)) => {
                    let server = Arc::clone(self);
                    connections.spawn(async move {
                        if let Err(error) = server.converse(&mut stream).await {
                            // If an answer broke off, close with a TCP reset. In HTTP/1.0, which
                            // nginx speaks, nothing else tells the peer that the answer was
                            // truncated.
                            if error.downcast_ref().is_some_and(hyper::Error::is_user) {
                                drop(stream.set_zero_linger());
                            }
                            tracing::debug!("a connection has failed: {error:#}");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "a connection cannot be accepted");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn converse(&self, stream: &mut TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let tls = self.site.load().tls.clone();
        let stream = match tls {
            Some(tls) => Either::Left(Box::new(
                timeout(HANDSHAKE_WITHIN, tls.accept(stream)).await??,
            )),
            None => Either::Right(stream),
        };
        let service = service_fn(|request| self.respond(request).map(Ok::<_, !>));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_MAX)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        // Each connection gets its own child token, because each poll locks the token.
        let draining = self.draining.child_token();
        if let Some(ended) = draining.run_until_cancelled(&mut connection).await {
            return Ok(ended?);
        }
        connection.as_mut().graceful_shutdown();
        Ok(connection.await?)
    }

    /// Reloads the settings on SIGHUP, and the TLS and header files when they change. A change of
    /// those files does not reread the settings file, which may be half edited. Never returns.
    async fn follow_settings(&self, flags: &Settings, mut hangup: Signal) {
        let mut files = self.site.load().files.clone();
        loop {
            let is_hangup = timeout(Duration::from_secs(1), hangup.recv()).await.is_ok();
            self.metrics.run_upkeep();
            let old = self.site.load_full();
            let before = std::mem::replace(&mut files, Site::files(&old.settings));
            let settings = match is_hangup {
                true => flags.load_again(),
                false if files == before => continue,
                false => Ok(old.settings.clone()),
            };
            match self.reload(&old, settings).await {
                Ok(site) => {
                    self.site.store(Arc::new(site));
                    tracing::info!("the settings are reloaded");
                }
                Err(error) => tracing::error!("the old settings stay in use: {error:#}"),
            }
        }
    }

    /// Builds the next site. The pins change last, so that settings with a mistake change nothing.
    async fn reload(&self, old: &Site, settings: Result<Settings>) -> Result<Site> {
        let site = old.reloaded(settings?)?;
        if site.settings.pin != old.settings.pin {
            self.gate.repin(site.settings.pins()?).await?;
        }
        Ok(site)
    }
}

/// Raises the limit on open files, and returns how many connections to accept. The result leaves
/// enough file descriptors for the upstream and the ledger.
fn connections_max() -> usize {
    if let Err(error) = crate::platform::raise_open_files_limit() {
        tracing::debug!(%error, "the limit of open files stays");
    }
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from((files.saturating_sub(64) / 2).clamp(1, CONNECTIONS_MAX)).unwrap_or(1)
}
