//! The database that jobs write to, and the statements that all languages send.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::stdout_of;
use serde::Serialize;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use crate::Settings;
use crate::packages::{BASELINE_GUARD, isolated};
use crate::system::Cluster;
use crate::system::epochd::Epochd;
use crate::system::postgres::{LeaseTable, RELEASE, USER};

/// The workers' role, which owns nothing.
pub(super) const WRITER: &str = "app";

const SETUP: &str = "
    CREATE ROLE fence_owner;
    CREATE ROLE app LOGIN;
    CREATE TABLE result (id text PRIMARY KEY, body text NOT NULL);
    CREATE TABLE token_result (id text PRIMARY KEY, body text NOT NULL, token bigint);
    GRANT SELECT, INSERT, UPDATE ON result, token_result, leases TO app;";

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
    release: RELEASE,
    token_write: "
        INSERT INTO token_result VALUES ($1, $2, $3)
        ON CONFLICT (id) DO UPDATE SET body = excluded.body, token = excluded.token
            WHERE token_result.token <= excluded.token",
};

pub(super) struct Database {
    /// Only the lease table's jobs use the table of leases.
    pub(super) servers: LeaseTable,
}

impl Database {
    pub(super) async fn start(settings: &Settings, has_standby: bool) -> Result<Self> {
        let mut servers = LeaseTable::launch(settings, has_standby).await?;
        sqlx::raw_sql(SETUP).execute(&mut servers.admin).await?;
        Ok(Self { servers })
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
        install.envs(self.variables(USER));
        install.envs([cluster.endpoints_variable()?]);
        let installed = printed_by(install).await;
        installed.context("cannot install the guard")?;
        self.protect_table().await
    }

    /// Like [`protect`](Self::protect), with the guard in a baseline's folder. `guard install` would
    /// upgrade that guard, so this follows the manual's installation with psql.
    pub(super) async fn protect_with_baseline(
        &mut self,
        folder: &Path,
        cluster: &Cluster<Epochd>,
        settings: &Settings,
    ) -> Result<()> {
        let mut fetch = isolated(&settings.epochctl);
        fetch.args(["key", "bundle"]);
        fetch.envs([cluster.endpoints_variable()?]);
        let chain = printed_by(fetch).await?;
        let pin = cluster.nodes.cluster.pin()?;
        let steps = std::fs::read_to_string(folder.join(BASELINE_GUARD))?;
        let script = format!(
            "CREATE SCHEMA epoch_guard AUTHORIZATION fence_owner;
            SET ROLE fence_owner;
            {steps}
            SELECT epoch_guard.pin('{pin}');
            SELECT epoch_guard.import_bundles($chain${chain}$chain$);
            SELECT epoch_guard.allow('{WRITER}');
            SELECT epoch_guard.configure('skew', '0');
            RESET ROLE"
        );
        let installed = sqlx::raw_sql(AssertSqlSafe(script)).execute(&mut self.servers.admin);
        let installed = installed.await;
        installed.context("cannot install the baseline's guard")?;
        self.protect_table().await
    }

    async fn protect_table(&mut self) -> Result<()> {
        let protect = sqlx::raw_sql("SELECT epoch_guard.protect('result', 'jobs/{id}')");
        protect.execute(&mut self.servers.admin).await?;

        let bare = sqlx::query(SQL.guarded_write).bind("bare").bind("");
        let refusal = bare.execute(&mut self.connect().await?).await.err();
        let refusal = refusal.context("the guard lets a write without a grant pass")?;
        ensure!(refusal.to_string().contains("PERMISSION_DENIED"), refusal);
        Ok(())
    }

    /// A worker's connection.
    pub(super) async fn connect(&self) -> Result<PgConnection> {
        let options = self.servers.primary.socket_options(WRITER);
        Ok(PgConnection::connect_with(&options).await?)
    }

    /// Returns the libpq environment variables with which another process connects to the same
    /// socket.
    pub(super) fn variables(&self, user: &str) -> Vec<(&'static str, String)> {
        let address = self.servers.primary.address();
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
        let count: i64 = count.fetch_one(&mut self.servers.admin).await?;
        Ok(count.try_into()?)
    }
}

async fn printed_by(mut command: Command) -> Result<String> {
    let printed = tokio::task::spawn_blocking(move || stdout_of(&mut command)).await??;
    Ok(String::from_utf8(printed)?)
}
