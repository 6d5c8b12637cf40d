//! The database that jobs write to, and the statements that all languages send.

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::postgres::{LocalPostgres, PostgresOptions};
use epochctl_drill::launcher::{stdout_of, wait};
use serde::Serialize;
use sqlx::{Connection as _, PgConnection};

use crate::packages::isolated;
use crate::settings::Settings;
use crate::system::cluster::Cluster;
use crate::system::epochd::Epochd;

const SUPERUSER: &str = "bench";
/// The workers' role, which owns nothing.
pub(super) const WRITER: &str = "app";

/// Only the lease table's jobs use the table `leases`.
const SETUP: &str = "
    CREATE ROLE fence_owner;
    CREATE ROLE app LOGIN;
    CREATE TABLE result (id text PRIMARY KEY, body text NOT NULL);
    CREATE TABLE token_result (id text PRIMARY KEY, body text NOT NULL, token bigint);
    CREATE TABLE leases (
        scope text PRIMARY KEY, holder text NOT NULL,
        epoch bigint NOT NULL, expires_at timestamptz NOT NULL);
    GRANT SELECT, INSERT, UPDATE ON result, token_result, leases TO app;";
const MAKE_SYNCHRONOUS: [&str; 2] = [
    "ALTER SYSTEM SET synchronous_standby_names = '*'",
    "SELECT pg_reload_conf()",
];
const IS_SYNCHRONOUS: &str = "
    SELECT current_setting('synchronous_commit') = 'on' AND EXISTS (
        SELECT FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'sync')";

/// The jobs' SQL. Each statement uses its parameters once and in order, because psycopg's `%s`
/// needs that.
#[derive(Serialize)]
pub(super) struct Statements {
    pub(super) guarded_write: &'static str,
    pub(super) claim: &'static str,
    pub(super) checked_write: &'static str,
    pub(super) release: &'static str,
    pub(super) token_write: &'static str,
}

pub(super) const SQL: Statements = Statements {
    guarded_write: "
        INSERT INTO result VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    claim: "
        INSERT INTO leases VALUES ($1, 'bench', 1, now() + interval '10 s')
        ON CONFLICT (scope) DO UPDATE
            SET holder = excluded.holder, epoch = leases.epoch + 1, expires_at = excluded.expires_at
            WHERE leases.expires_at <= now()
        RETURNING epoch",
    // Without `FOR SHARE`, a successor could claim the scope before this write commits.
    checked_write: "
        INSERT INTO result SELECT $1::text, $2::text FROM leases
            WHERE scope = $3 AND epoch = $4 AND expires_at > now() FOR SHARE
        ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    // The release keeps the lease's row. Without the row, the scope's next epoch would be 1 again.
    release: "
        UPDATE leases SET expires_at = '-infinity' WHERE scope = $1 AND epoch = $2 RETURNING epoch",
    token_write: "
        INSERT INTO token_result VALUES ($1, $2, $3)
        ON CONFLICT (id) DO UPDATE SET body = excluded.body, token = excluded.token
            WHERE token_result.token <= excluded.token",
};

/// A PostgreSQL primary, with one synchronous standby or with none.
pub(super) struct Database {
    admin: PgConnection,
    standby: Option<LocalPostgres>,
    primary: LocalPostgres,
}

impl Database {
    pub(super) async fn start(settings: &Settings, has_standby: bool) -> Result<Self> {
        let options = PostgresOptions::durable(SUPERUSER, &settings.data_dir);
        let primary = LocalPostgres::launch(options).await.context(
            "cannot start PostgreSQL, which needs a --data-dir with a short path that, under root, \
             the user nobody can enter",
        )?;
        let mut database = Self {
            admin: PgConnection::connect_with(&primary.socket_options(SUPERUSER)).await?,
            standby: None,
            primary,
        };
        sqlx::raw_sql(SETUP).execute(&mut database.admin).await?;
        if has_standby {
            database.add_standby().await?;
        }
        Ok(database)
    }

    async fn add_standby(&mut self) -> Result<()> {
        self.standby = Some(self.primary.standby().await?);
        for statement in MAKE_SYNCHRONOUS {
            sqlx::raw_sql(statement).execute(&mut self.admin).await?;
        }
        let synchronous = async || self.check_synchronous().await;
        wait::until("the standby is synchronous", synchronous).await
    }

    /// If there is a standby, checks that commits wait for it.
    pub(super) async fn check_synchronous(&mut self) -> Result<()> {
        if self.standby.is_none() {
            return Ok(());
        }
        let query = sqlx::query_scalar(IS_SYNCHRONOUS);
        let is_synchronous: bool = query.fetch_one(&mut self.admin).await?;
        ensure!(is_synchronous, "commits do not wait for the standby");
        Ok(())
    }

    /// The servers' process ids.
    pub(super) fn pids(&self) -> Result<Vec<u32>> {
        let servers = std::iter::once(&self.primary).chain(&self.standby);
        servers.map(LocalPostgres::pid).collect()
    }

    /// Installs the guard as the manual does, and checks that it refuses a write without a grant.
    pub(super) async fn protect(
        &mut self,
        cluster: &Cluster<Epochd>,
        settings: &Settings,
    ) -> Result<()> {
        let mut install = isolated(&settings.epochctl);
        install.args(["guard", "install", "--database", "postgresql://"]);
        // After a database starts, the guard challenges every grant for the time `skew`, 30 s by
        // default. Setting it to 0 skips that period.
        install.args(["--set", "skew=0"]);
        install.args(["--owner", "fence_owner", "--writer", WRITER, "--pin"]);
        install.arg(cluster.nodes.cluster.pin()?.to_string());
        install.envs(self.variables(SUPERUSER));
        install.envs([cluster.endpoints_variable()?]);
        let installed = tokio::task::spawn_blocking(move || stdout_of(&mut install)).await?;
        installed.context("cannot install the guard")?;
        let protect = sqlx::raw_sql("SELECT epoch_guard.protect('result', 'jobs/{id}')");
        protect.execute(&mut self.admin).await?;

        let bare = sqlx::query(SQL.guarded_write).bind("bare").bind("");
        let refusal = bare.execute(&mut self.connect().await?).await.err();
        let refusal = refusal.context("the guard lets a write without a grant pass")?;
        ensure!(refusal.to_string().contains("PERMISSION_DENIED"), refusal);
        Ok(())
    }

    /// A worker's connection.
    pub(super) async fn connect(&self) -> Result<PgConnection> {
        let options = self.primary.socket_options(WRITER);
        Ok(PgConnection::connect_with(&options).await?)
    }

    /// Returns the libpq environment variables with which another process connects to the same
    /// socket.
    pub(super) fn variables(&self, user: &str) -> Vec<(&'static str, String)> {
        let address = self.primary.address();
        vec![
            ("PGHOST", address.host),
            ("PGPORT", address.port.to_string()),
            ("PGUSER", user.to_owned()),
            ("PGDATABASE", "postgres".to_owned()),
        ]
    }

    pub(super) async fn rows_with(&mut self, body: &str) -> Result<u64> {
        let count = "SELECT (SELECT count(*) FROM result WHERE body = $1)
            + (SELECT count(*) FROM token_result WHERE body = $1)";
        let count = sqlx::query_scalar(count).bind(body);
        let count: i64 = count.fetch_one(&mut self.admin).await?;
        Ok(count.try_into()?)
    }
}
