//! Runs a lease table in PostgreSQL. The primary has either one synchronous standby or no standby.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::postgres::{LocalPostgres, PostgresOptions};
use epochctl_drill::launcher::wait;
use sqlx::postgres::PgArguments;
use sqlx::query::QueryScalar;
use sqlx::{Connection as _, PgConnection, Postgres};
use tokio::sync::{Mutex, Semaphore};

use super::{Caller, Held, LeaseStore, SESSION_TTL};
use crate::Settings;
use crate::load::{Gauges, Load, Window};
use crate::machine::Device;

/// The size of the connection pool: enough for commits to share flushes, and well below
/// PostgreSQL's default limit of 100.
pub(crate) const CONNECTIONS_MAX: usize = 32;
pub(crate) const USER: &str = "bench";

const TABLE: &str = "
    CREATE TABLE leases (
        scope text PRIMARY KEY, holder text NOT NULL,
        epoch bigint NOT NULL, expires_at timestamptz NOT NULL)";
const MAKE_SYNCHRONOUS: [&str; 2] = [
    "ALTER SYSTEM SET synchronous_standby_names = '*'",
    "SELECT pg_reload_conf()",
];
const IS_SYNCHRONOUS: &str = "
    SELECT current_setting('synchronous_commit') = 'on' AND EXISTS (
        SELECT FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'sync')";
const ACQUIRE: &str = "
    INSERT INTO leases VALUES ($1, $2, 1, now() + $3)
    ON CONFLICT (scope) DO UPDATE
        SET holder = excluded.holder, epoch = leases.epoch + 1, expires_at = excluded.expires_at
        WHERE leases.expires_at <= now()
    RETURNING epoch";
/// Releases a lease but keeps its row. Without the row, the scope's next epoch would be 1 again.
pub(crate) const RELEASE: &str = "
    UPDATE leases SET expires_at = '-infinity' WHERE scope = $1 AND epoch = $2 RETURNING epoch";

pub(crate) struct LeaseTable {
    pub(crate) admin: PgConnection,
    standby: Option<LocalPostgres>,
    pub(crate) primary: LocalPostgres,
}

async fn connect(server: &LocalPostgres) -> Result<PgConnection> {
    Ok(PgConnection::connect_with(&server.socket_options(USER)).await?)
}

impl LeaseTable {
    pub(crate) async fn launch(settings: &Settings, has_standby: bool) -> Result<Self> {
        let options = PostgresOptions::durable(USER, &settings.data);
        let primary = LocalPostgres::launch(options).await.context(
            "cannot start PostgreSQL, which needs a --data-dir with a short path that, under root, \
             the user nobody can enter",
        )?;
        let mut table = Self {
            admin: connect(&primary).await?,
            standby: None,
            primary,
        };
        sqlx::raw_sql(TABLE).execute(&mut table.admin).await?;
        if has_standby {
            table.standby = Some(table.primary.standby().await?);
            for statement in MAKE_SYNCHRONOUS {
                sqlx::raw_sql(statement).execute(&mut table.admin).await?;
            }
            let synchronous = async || table.check_synchronous().await;
            wait::until("the standby is synchronous", synchronous).await?;
        }
        Ok(table)
    }

    /// The servers' process ids, with the primary first.
    pub(crate) fn pids(&self) -> Result<Vec<u32>> {
        let servers = std::iter::once(&self.primary).chain(&self.standby);
        servers.map(LocalPostgres::pid).collect()
    }

    /// If there is a standby, checks that commits wait for it.
    pub(crate) async fn check_synchronous(&mut self) -> Result<()> {
        if self.standby.is_none() {
            return Ok(());
        }
        let query = sqlx::query_scalar(IS_SYNCHRONOUS);
        let is_synchronous: bool = query.fetch_one(&mut self.admin).await?;
        ensure!(is_synchronous, "commits do not wait for the standby");
        Ok(())
    }
}

impl LeaseStore for LeaseTable {
    type Caller = Arc<Pool>;
    type BatchingCaller = Arc<Pool>;

    async fn start(settings: &Settings) -> Result<Self> {
        Self::launch(settings, true).await
    }

    async fn callers(&self, count: usize) -> Result<Vec<Arc<Pool>>> {
        let mut connections = Vec::new();
        for _ in 0..count.min(CONNECTIONS_MAX) {
            connections.push(Mutex::new(connect(&self.primary).await?));
        }
        let free = Semaphore::new(connections.len());
        let pool = Arc::new(Pool { connections, free });
        Ok(vec![pool; count])
    }

    /// Returns ordinary callers, because each acquire is a separate transaction.
    async fn batching_callers(&self, count: usize) -> Result<Vec<Arc<Pool>>> {
        self.callers(count).await
    }

    async fn measure(&mut self, mut load: Load, settings: &Settings) -> Result<Window> {
        let gauges = Gauges {
            servers: self.pids()?,
            servers_fork: true,
            device: Device::of(&settings.data),
            ..Gauges::default()
        };
        let window = load.warm_window(&gauges, settings).await?;
        load.finish().await?;
        self.check_synchronous().await?;
        Ok(window)
    }
}

/// A minimal connection pool. sqlx's pool pings each connection that is returned, which would add a
/// second round trip to each call.
pub(crate) struct Pool {
    connections: Vec<Mutex<PgConnection>>,
    free: Semaphore,
}

impl Pool {
    /// Runs a statement that returns an epoch or no row. Each connection prepares it once.
    async fn run(
        &self,
        statement: QueryScalar<'_, Postgres, i64, PgArguments>,
    ) -> Result<Option<i64>> {
        let _turn = self.free.acquire().await?;
        // The permit guarantees a free connection. One pass may still miss it, because other
        // threads take and return connections meanwhile.
        let free = self
            .connections
            .iter()
            .cycle()
            .find_map(|connection| connection.try_lock().ok());
        let mut connection = free.context("the pool is empty")?;
        // `fetch_all` reads to the end of the answer, which comes after the commit.
        Ok(statement.fetch_all(&mut *connection).await?.pop())
    }
}

impl Caller for Arc<Pool> {
    async fn acquire(&mut self, scope: String) -> Result<Held> {
        let acquire = sqlx::query_scalar(ACQUIRE).bind(&scope).bind(USER);
        let epoch = self.run(acquire.bind(SESSION_TTL)).await?;
        Ok(Held {
            epoch: epoch.context("a new scope is held")?.try_into()?,
            key: scope.into_bytes(),
        })
    }

    async fn release(&mut self, held: Held) -> Result<()> {
        let release = sqlx::query_scalar(RELEASE).bind(String::from_utf8(held.key)?);
        let epoch = self.run(release.bind(i64::try_from(held.epoch)?)).await?;
        epoch.map(drop).context("a release found no lease")
    }
}
