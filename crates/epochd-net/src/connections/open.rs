//! This file tracks the open connections of one listener. Sockets and requests report their state
//! through the handles that are defined here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use epoch_core::Principal;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::metrics::ConnectionMetrics;
use super::table::{ConnectionTable, Evicted};
use crate::quotas::{Quota, QuotaPermit};

/// The most large replies that one listener may have in progress, which means being built or still
/// unread. Replies that need no credential do not count. The largest replies take about 2 MiB each.
const LARGE_REPLIES_PER_LISTENER_MAX: usize = 128;
/// The most large replies that one connection may have in progress, which means being built or
/// still unread.
const LARGE_REPLIES_PER_CONNECTION_MAX: usize = 4;
/// How often idle unproven connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The connections of one listener.
#[derive(Debug)]
pub struct Connections {
    table: Mutex<ConnectionTable>,
    /// A permit for each socket. The table of connections cannot be used to count sockets, because
    /// it forgets an evicted connection before the socket closes.
    sockets: Arc<Semaphore>,
    pub(super) large_replies: Quota,
    /// Limits the streams that notify clients of lost grants, so that sockets remain for
    /// keepalives. Over HTTP/1.1, each of these streams occupies a socket.
    loss_streams: Quota,
    pub(crate) metrics: ConnectionMetrics,
}

impl Connections {
    /// Creates the connections of a listener that may have `sockets` sockets open.
    pub fn new(metrics: ConnectionMetrics, sockets: usize) -> Arc<Self> {
        // Keep a few sockets spare for the next connection, and for evicted ones that are still
        // closing.
        let open_max = sockets - sockets.div_ceil(32);
        Arc::new(Self {
            table: Mutex::new(ConnectionTable::new(open_max)),
            sockets: Arc::new(Semaphore::new(sockets)),
            large_replies: Quota::new(LARGE_REPLIES_PER_LISTENER_MAX),
            loss_streams: Quota::new(sockets / 2),
            metrics,
        })
    }

    /// Waits until the listener may open another socket.
    pub(crate) async fn reserve_socket(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.sockets).acquire_owned().await.ok()
    }

    /// Registers a new connection. Also returns the kind of connection that was evicted for it, if
    /// any.
    pub(crate) fn open(
        self: &Arc<Self>,
        socket: OwnedSemaphorePermit,
    ) -> (ConnectionGuard, Option<Evicted>) {
        let slot = self.update(|table| table.open(Instant::now()));
        match slot.evicted {
            Some(Evicted::Stranger) => self.metrics.displaced.increment(1),
            Some(Evicted::OverQuota) => self.metrics.turned_away.increment(1),
            None => {}
        }
        let handle = Arc::new(ConnectionHandle {
            id: slot.id,
            connections: Arc::clone(self),
            proven: AtomicBool::new(false),
            large_replies: Arc::new(Semaphore::new(LARGE_REPLIES_PER_CONNECTION_MAX)),
            closing: slot.closing,
        });
        (
            ConnectionGuard {
                handle,
                _socket: socket,
            },
            slot.evicted,
        )
    }

    /// Closes idle unproven connections. Never returns.
    pub(crate) async fn sweep(&self) {
        let mut ticks = epochd_consensus::clock::ticks(SWEEP_INTERVAL);
        loop {
            ticks.tick().await;
            let closed = self.update(|table| table.close_idle(Instant::now()));
            self.metrics.silent.increment(closed as u64);
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut ConnectionTable) -> T) -> T {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.metrics.unproven.set(table.unproven() as f64);
        result
    }
}

/// A guard that the socket owns. It removes the connection from the table when dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    pub(crate) handle: Arc<ConnectionHandle>,
    _socket: OwnedSemaphorePermit,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let handle = &self.handle;
        handle.connections.update(|table| table.remove(handle.id));
    }
}

/// The handle through which a request refers to its connection.
#[derive(Debug)]
pub struct ConnectionHandle {
    id: u64,
    pub(super) connections: Arc<Connections>,
    /// Whether the connection is proven. This copies the table's state, so that requests on proven
    /// connections take no lock.
    proven: AtomicBool,
    pub(super) large_replies: Arc<Semaphore>,
    /// Cancelled when the connection must close.
    pub(crate) closing: CancellationToken,
}

impl ConnectionHandle {
    /// The connection's number among its listener's connections.
    #[inline]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether [`prove`](Self::prove) has succeeded.
    #[inline]
    pub fn is_proven(&self) -> bool {
        self.proven.load(Ordering::Relaxed)
    }

    /// Marks the connection as proven, so that it may stay open for as long as its caller wants.
    /// This has no effect if the caller has used up its quota of connections.
    #[inline]
    pub fn prove(&self, who: Option<&Principal>) {
        if !self.is_proven() && self.connections.update(|table| table.prove(self.id, who)) {
            self.proven.store(true, Ordering::Relaxed);
        }
    }

    /// Reserves a loss stream. Returns `None` if the listener, or `who`, has too many.
    pub fn reserve_loss_stream(&self, who: Option<&Principal>) -> Option<QuotaPermit> {
        self.connections.loss_streams.try_acquire(who)
    }

    /// Counts a request as in flight. Requests on a proven connection are not counted.
    #[inline]
    pub fn begin_request(self: &Arc<Self>) -> Option<UnprovenRequest> {
        if self.is_proven() {
            return None;
        }
        let displaced = self.connections.update(|table| table.begin(self.id));
        self.connections
            .metrics
            .displaced
            .increment(displaced.into());
        Some(UnprovenRequest {
            connection: Arc::clone(self),
            completed: false,
        })
    }
}

/// A request on an unproven connection. It is in flight until this is dropped.
#[derive(Debug)]
pub struct UnprovenRequest {
    connection: Arc<ConnectionHandle>,
    pub(super) completed: bool,
}

impl Drop for UnprovenRequest {
    fn drop(&mut self) {
        let connection = &self.connection;
        if !connection.is_proven() {
            let id = connection.id;
            let now = Instant::now();
            connection
                .connections
                .update(|table| table.end(id, self.completed, now));
        }
    }
}
