//! Implements the guarded resource with a private PostgreSQL server. Each operation opens its own
//! connection.

use anyhow::Result;
use epoch_core::{Reason, SignedBundle};
use epoch_guard::postgres::{PostgresGuard, Schema, Write, WriteError, install_sql};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::{Inside, RACE_OVERLAP, WrittenRow, row_of};
use crate::caller::HeldGrant;
use crate::launcher::postgres::{LocalPostgres, PostgresOptions};
use crate::run::Run;

const USER: &str = "drill";
const TABLE: &str = "
    CREATE TABLE written (number serial, scope text, incarnation text, epoch bigint);
    SELECT epoch_guard.protect('written', '{scope}');";

pub(super) struct PostgresResource {
    server: LocalPostgres,
    guard: PostgresGuard,
}

impl PostgresResource {
    pub(super) async fn create(run: &Run) -> Result<Self> {
        let server = LocalPostgres::launch(PostgresOptions::new(USER)).await?;
        let resource = Self {
            server,
            guard: PostgresGuard::default(),
        };
        let mut connection = resource.connect().await?;
        for script in [install_sql(&Schema::default()), TABLE.to_owned()] {
            sqlx::raw_sql(AssertSqlSafe(script))
                .execute(&mut connection)
                .await?;
        }
        let pin = sqlx::query("SELECT epoch_guard.pin($1)").bind(run.access.pin.to_string());
        pin.execute(&mut connection).await?;
        let (bundles, statements) = run.client().bundles(0).await?;
        let guard = &resource.guard;
        guard
            .import_bundles(&mut connection, &bundles, &statements)
            .await?;
        Ok(resource)
    }

    /// Returns false if the guard refuses the chain.
    pub(super) async fn import(&self, chain: &[SignedBundle]) -> Result<bool> {
        let mut connection = self.connect().await?;
        match self.guard.import_bundles(&mut connection, chain, &[]).await {
            Ok(_is_new) => Ok(true),
            Err(error) if error.refusal().is_some() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn connect(&self) -> Result<PgConnection> {
        let options = self.server.socket_options(USER);
        Ok(PgConnection::connect_with(&options).await?)
    }

    pub(super) async fn write(&self, grant: &HeldGrant, inside: Inside) -> Result<Option<Reason>> {
        let write = Write {
            scope: &grant.scope,
            certificate: Some(&grant.certificate),
            intent: None,
            expected_revision: None,
        };
        let mut connection = self.connect().await?;
        let (scope, incarnation, epoch) = row_of(grant)?;
        let written = self
            .guard
            .write(&mut connection, &write, async |transaction| {
                if inside.is_some_and(|inside| inside.send(()).is_ok()) {
                    tokio::time::sleep(RACE_OVERLAP).await;
                }
                let insert = sqlx::query("INSERT INTO written VALUES (DEFAULT, $1, $2, $3)");
                let insert = insert.bind(scope).bind(incarnation).bind(epoch);
                insert.execute(&mut **transaction).await.map(|_| Vec::new())
            });
        match written.await {
            Ok(_admitted) => Ok(None),
            Err(WriteError::Guard(error)) if error.refusal().is_some() => Ok(Some(error.reason())),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn barrier(&self, grant: &HeldGrant) -> Result<()> {
        let mut connection = self.connect().await?;
        self.guard
            .advance(&mut connection, &grant.scope, &grant.certificate)
            .await?;
        Ok(())
    }

    pub(super) async fn rows(&self) -> Result<Vec<WrittenRow>> {
        let select =
            sqlx::query_as("SELECT scope, incarnation, epoch FROM written ORDER BY number");
        Ok(select.fetch_all(&mut self.connect().await?).await?)
    }
}
