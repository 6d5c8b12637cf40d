//! A PostgreSQL server with the guard and a protected table of notes.

use anyhow::Result;
use epoch_core::{Pin, SignedBundle};
use epoch_tests::postgres::{PgBouncer, Postgres};
use tokio::runtime::{Builder, Runtime};

const DATABASE: &str = "notes";

const TABLE: &str = "
    SET ROLE guard_owner;
    CREATE TABLE note (number bigint GENERATED ALWAYS AS IDENTITY, scope text, entry text);
    CREATE INDEX ON note (scope);
    GRANT SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON note TO app;
    SELECT epoch_guard.protect('note', '{scope}');";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DatabaseRoute {
    Direct,
    PgBouncer,
}

pub(super) struct NotesDatabase {
    pgbouncer: Option<PgBouncer>,
    postgres: Postgres,
}

pub(super) fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

impl NotesDatabase {
    pub(super) fn start(pin: &Pin, bundle: &SignedBundle, route: DatabaseRoute) -> Result<Self> {
        let chain = serde_json::json!({ "bundles": [bundle.to_text()] }).to_string();
        let server = runtime()?.block_on(async {
            let postgres = Postgres::start().await?;
            let pin = pin.to_string();
            postgres.guarded_database(DATABASE, &pin, &chain).await?;
            let pgbouncer = match route {
                DatabaseRoute::Direct => None,
                DatabaseRoute::PgBouncer => Some(postgres.pgbouncer().await?),
            };
            anyhow::Ok(Self {
                pgbouncer,
                postgres,
            })
        })?;
        server.as_superuser(TABLE)?;
        Ok(server)
    }

    /// Where the application connects.
    pub(super) fn url(&self) -> String {
        match &self.pgbouncer {
            Some(pgbouncer) => pgbouncer.url("app", DATABASE),
            None => self.postgres.url("app", DATABASE),
        }
    }

    pub(super) fn superuser_url(&self) -> String {
        self.postgres.url("test", DATABASE)
    }

    pub(super) fn as_superuser(&self, sql: &str) -> Result<()> {
        runtime()?
            .block_on(self.postgres.sql(DATABASE, sql))
            .map(drop)
    }
}
