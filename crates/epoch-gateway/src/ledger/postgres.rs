//! Connections to the PostgreSQL ledger. Unlike the pool of `sqlx`, this one finds the primary among
//! several hosts, and reuses no connection whose operation was cut short.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use epoch_guard::postgres::{GuardError, PostgresGuard, connect_options};
use futures::FutureExt as _;
use futures::future::{BoxFuture, select_ok};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, PgConnection};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::MayHaveCommitted;
use crate::clock::uptime;

/// Several gateways fit into PostgreSQL's default of 100.
const CONNECTIONS_MAX: usize = 16;
/// For each of waiting, connecting and an operation. It is above the guard's patience.
const STEP_WITHIN: Duration = Duration::from_secs(6);
/// A connection that was idle for longer gets a ping, which it must answer within the same time.
const TRUSTED_IDLE: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    guard: PostgresGuard,
    hosts: Vec<PgConnectOptions>,
    places: Semaphore,
    /// With the time of their last use.
    idle: Mutex<Vec<(PgConnection, Duration)>>,
}

impl Pool {
    pub(super) fn new(url: &str, schema: Option<&str>) -> Result<Self> {
        let advice = "give a file's path, or postgresql://USER:PASSWORD@HOST:PORT/DATABASE";
        Ok(Self {
            guard: PostgresGuard::new(schema.map(str::parse).transpose()?.unwrap_or_default()),
            hosts: connect_options(url).map_err(|why| anyhow!("ledger {why}; {advice}"))?,
            places: Semaphore::new(CONNECTIONS_MAX),
            idle: Mutex::default(),
        })
    }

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
        let _place = place.context("all connections to PostgreSQL are busy")?;
        let connected = timeout(STEP_WITHIN, self.connection().boxed()).await;
        let mut connection = connected.context("PostgreSQL does not answer")??;
        let result = timeout(STEP_WITHIN, operation(&self.guard, &mut connection, input)).await;
        match &result {
            // After a failover, the others are broken too.
            Err(_) | Ok(Err(GuardError::Postgres { .. })) => self.idle().clear(),
            Ok(_) => self.idle().push((connection, uptime())),
        }
        match result.context(MayHaveCommitted)? {
            Err(GuardError::NotInstalled { schema } | GuardError::NotAllowed { schema, .. }) => {
                bail!(
                    "the schema {schema} has no ledger that this role may use, or an older one; \
                 run `epochctl guard install --database URL --pin PIN --gateway ROLE`"
                )
            }
            result @ Err(GuardError::Postgres { step: "commit", .. }) => {
                result.context(MayHaveCommitted)
            }
            result => Ok(result?),
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(PgConnection, Duration)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connection(&self) -> Result<PgConnection> {
        let idle = self.idle().pop();
        if let Some((mut connection, used)) = idle
            && (uptime() < used + TRUSTED_IDLE
                || matches!(timeout(TRUSTED_IDLE, connection.ping()).await, Ok(Ok(()))))
        {
            return Ok(connection);
        }
        let attempts = self
            .hosts
            .iter()
            .map(|host| connect_to_primary(host).boxed());
        Ok(select_ok(attempts)
            .await
            .context("cannot connect to PostgreSQL")?
            .0)
    }
}

async fn connect_to_primary(host: &PgConnectOptions) -> Result<PgConnection> {
    let connected = PgConnection::connect_with(host).await;
    let mut connection = connected.map_err(|error| anyhow!("{error}"))?;
    let asked = sqlx::raw_sql("SELECT 1 WHERE pg_is_in_recovery()");
    ensure!(
        asked.fetch_all(&mut connection).await?.is_empty(),
        "{} is a standby",
        host.get_host()
    );
    Ok(connection)
}
