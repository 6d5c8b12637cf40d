//! Connections to the PostgreSQL ledger.
//!
//! **Invariant:** a connection is reused only if its last operation ran to its end. One that timed
//! out or was cancelled may still be inside a transaction, which the next operation would continue.
//!
//! That is one reason not to use the pool of `sqlx`. The other is that this pool finds the primary
//! among several hosts, also after a failover.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use epoch_client::TrustChain;
use epoch_guard::postgres::{BundleCourier, GuardError, PostgresGuard, connect_options};
use futures::FutureExt as _;
use futures::future::{BoxFuture, select_ok};
use parking_lot::Mutex;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, PgConnection};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::error::{ConnectError, LedgerError, Result};
use crate::clock::uptime;
use crate::cluster::Cluster;

/// The pool's size, chosen so that several gateways fit into PostgreSQL's default of 100
/// connections.
const CONNECTIONS_MAX: usize = 16;
/// The time-out for each step: waiting for a free connection, connecting, and running an operation.
/// It is above the guard's `patience`.
const STEP_WITHIN: Duration = Duration::from_secs(6);
/// A connection that was idle for longer than this is pinged before use. The ping has the same
/// time-out.
const TRUSTED_IDLE: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    guard: PostgresGuard,
    courier: BundleCourier,
    /// Whether the guard has refused the last [`import`](Self::import) that it answered.
    has_refused_import: AtomicBool,
    hosts: Vec<PgConnectOptions>,
    places: Semaphore,
    /// The idle connections, each with the time of its last use.
    idle: Mutex<Vec<(PgConnection, Duration)>>,
}

impl Pool {
    pub(super) fn new(url: &str, schema: Option<&str>) -> anyhow::Result<Self> {
        let advice = "give a file's path, or postgresql://USER:PASSWORD@HOST:PORT/DATABASE";
        let guard = PostgresGuard::new(schema.map(str::parse).transpose()?.unwrap_or_default());
        Ok(Self {
            courier: BundleCourier::new(guard.clone()),
            has_refused_import: AtomicBool::new(false),
            guard,
            hosts: connect_options(url).map_err(|why| anyhow!("ledger {why}; {advice}"))?,
            places: Semaphore::new(CONNECTIONS_MAX),
            idle: Mutex::default(),
        })
    }

    /// Runs one operation of the guard. `input` is passed through, so that the future can borrow it
    /// for the same lifetime as the connection.
    pub(super) async fn run<I: Sync, T>(
        &self,
        input: &I,
        operation: impl for<'a> FnOnce(
            &'a PostgresGuard,
            &'a mut PgConnection,
            &'a I,
        ) -> BoxFuture<'a, Result<T, GuardError>>,
    ) -> Result<T> {
        let place = timeout(STEP_WITHIN, self.places.acquire()).await;
        let _place = place.map_err(LedgerError::PoolBusy)?;
        let connected = timeout(STEP_WITHIN, self.connection().boxed()).await;
        let mut connection = connected.map_err(LedgerError::ConnectTimedOut)??;
        let result = timeout(STEP_WITHIN, operation(&self.guard, &mut connection, input)).await;
        match &result {
            // Drop all idle connections: after a failover, they are broken too.
            Err(_) | Ok(Err(GuardError::Postgres { .. })) => self.idle.lock().clear(),
            Ok(_) => self.idle.lock().push((connection, uptime())),
        }
        let result = result.map_err(|elapsed| LedgerError::MayHaveCommitted(elapsed.into()))?;
        result.map_err(|error| match error {
            GuardError::NotInstalled { schema } | GuardError::NotAllowed { schema, .. } => {
                LedgerError::NotInstalled { schema }
            }
            GuardError::Postgres { step: "commit", .. } => {
                LedgerError::MayHaveCommitted(error.into())
            }
            _ => LedgerError::Guard(error),
        })
    }

    /// Imports the cluster's whole chain, because a write needs it.
    pub(super) async fn import(&self, cluster: &dyn Cluster) -> Result<()> {
        let chain = cluster.bundles().await.map_err(LedgerError::Bundles)?;
        let import = self.run(&chain, |guard, db, (bundles, statements)| {
            guard.import_bundles(db, bundles, statements).boxed()
        });
        let imported = import.await.map(drop);
        if let Ok(()) | Err(LedgerError::Guard(GuardError::Refused { .. })) = imported {
            self.has_refused_import
                .store(imported.is_err(), Ordering::Relaxed);
        }
        imported
    }

    pub(super) fn has_refused_import(&self) -> bool {
        self.has_refused_import.load(Ordering::Relaxed)
    }

    /// Imports the chain if the guard may lack it. A refusal is an error only the first time.
    pub(crate) async fn deliver(&self, chain: &TrustChain) -> Result<()> {
        if !self.courier.is_due(&chain.bundles, &chain.statements) {
            return Ok(());
        }
        let input = (&self.courier, chain);
        let delivered = self.run(&input, |_, db, (courier, chain)| {
            let delivery = courier.deliver(db, &chain.bundles, &chain.statements);
            delivery.map(|error| error.map_or(Ok(()), Err)).boxed()
        });
        match delivered.await {
            // The writes and the readiness probe already report a database that is unreachable.
            Err(
                LedgerError::Connect(_)
                | LedgerError::ConnectTimedOut(_)
                | LedgerError::PoolBusy(_),
            ) => Ok(()),
            result => result,
        }
    }

    /// Returns an idle connection, or a new one to the first host that answers as a primary.
    async fn connection(&self) -> Result<PgConnection> {
        let idle = self.idle.lock().pop();
        if let Some((mut connection, used)) = idle
            && (uptime() < used + TRUSTED_IDLE
                || matches!(timeout(TRUSTED_IDLE, connection.ping()).await, Ok(Ok(()))))
        {
            return Ok(connection);
        }
        let connecting = self
            .hosts
            .iter()
            .map(|host| connect_to_primary(host).boxed());
        let (connection, _slower) = select_ok(connecting).await?;
        Ok(connection)
    }
}

async fn connect_to_primary(host: &PgConnectOptions) -> Result<PgConnection, ConnectError> {
    let connected = PgConnection::connect_with(host).await;
    let mut connection = connected.map_err(ConnectError::Open)?;
    let query = sqlx::raw_sql("SELECT 1 WHERE pg_is_in_recovery()");
    let rows = query.fetch_all(&mut connection).await;
    let is_primary = rows.map_err(ConnectError::AskIfStandby)?.is_empty();
    if !is_primary {
        let host = host.get_host().to_owned();
        return Err(ConnectError::Standby { host });
    }
    Ok(connection)
}
