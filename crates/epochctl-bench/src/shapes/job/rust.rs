//! The job in Rust, on each system. The workers are tasks of the generator.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, OpenOptions};
use epoch_guard::postgres::{PostgresGuard, Write};
use sqlx::PgConnection;

use super::database::SQL;
use super::{Grantor, Servers, TTL, Tally};
use crate::load::Load;
use crate::scopes;
use crate::system::Connection as _;
use crate::system::etcd::EtcdConnection;

/// The length of a job's id, equal to that of the UUIDs that the other languages use.
const ID_BYTES: usize = 32;

/// The client through which a worker acquires its scopes.
enum Way {
    Epochd(Client),
    Etcd(EtcdConnection),
    LeaseTable,
}

/// The row that a job writes, and its scope.
struct Job<'a> {
    id: &'a str,
    scope: String,
    body: &'a str,
}

pub(super) async fn start(
    servers: &Servers,
    workers: usize,
    body: &str,
    tally: &Tally,
    load: &mut Load,
) -> Result<()> {
    let ways: Vec<_> = match &servers.grantor {
        Grantor::Epochd(cluster) => {
            let clients = std::iter::repeat_n(cluster.library_client()?, workers);
            clients.map(Way::Epochd).collect()
        }
        Grantor::Etcd(cluster) => {
            let connections = cluster.connect(cluster.leader, workers).await?;
            connections.into_iter().map(Way::Etcd).collect()
        }
        Grantor::LeaseTable => (0..workers).map(|_| Way::LeaseTable).collect(),
    };
    for way in ways {
        let database = servers.database.connect().await?;
        load.spawn(work(way, database, body.to_owned(), tally.clone()));
    }
    Ok(())
}

async fn work(mut way: Way, mut database: PgConnection, body: String, tally: Tally) -> Result<()> {
    while tally.meter.is_running() {
        let id = &scopes::fresh_under("")[..ID_BYTES];
        let job = Job {
            id,
            scope: format!("jobs/{id}"),
            body: &body,
        };
        let began = epoch_clock::boot();
        let granted = match &mut way {
            Way::Epochd(client) => Box::pin(job.on_epochd(client, &mut database)).await?,
            Way::Etcd(etcd) => job.on_etcd(etcd, &mut database).await?,
            Way::LeaseTable => job.on_lease_table(&mut database).await?,
        };
        tally.record(granted - began, epoch_clock::since(began));
    }
    Ok(())
}

/// Each method runs the job on one system, and returns the time of the grant on the boot clock.
impl Job<'_> {
    async fn on_epochd(&self, client: &Client, database: &mut PgConnection) -> Result<Duration> {
        let scope = self.scope.parse()?;
        let request = client.hold(&scope, &"bench".parse()?, OpenOptions::new(TTL));
        let grant = request.send().await?;
        let granted = epoch_clock::boot();
        let certificate = grant.certificate();
        let write = Write {
            scope: &scope,
            certificate: Some(&certificate),
            intent: None,
            expected_revision: None,
        };
        let upsert = sqlx::query(SQL.guarded_write).bind(self.id).bind(self.body);
        let guard = PostgresGuard::default();
        let written = guard.write(database, &write, async |transaction| {
            upsert.execute(&mut **transaction).await?;
            Ok::<_, sqlx::Error>(Vec::new())
        });
        written.await?;
        let was_open = grant.session().close().await?;
        ensure!(was_open, "a session has ended by itself");
        Ok(granted)
    }

    async fn on_etcd(
        &self,
        etcd: &mut EtcdConnection,
        database: &mut PgConnection,
    ) -> Result<Duration> {
        let lease = etcd.open_for(TTL).await?;
        let held = etcd.acquire(&lease, self.scope.clone()).await?;
        let granted = epoch_clock::boot();
        let write = sqlx::query(SQL.token_write).bind(self.id).bind(self.body);
        let written = write.bind(i64::try_from(held.epoch)?).execute(database);
        let rows = written.await?.rows_affected();
        ensure!(rows == 1, "a write found a higher token");
        etcd.revoke(lease).await?;
        Ok(granted)
    }

    async fn on_lease_table(&self, database: &mut PgConnection) -> Result<Duration> {
        let claim = sqlx::query_scalar(SQL.claim).bind(&self.scope);
        // `fetch_all` reads to the end of the answer, which comes after the commit.
        let epoch = claim.fetch_all(&mut *database).await?.pop();
        let epoch: i64 = epoch.context("a new scope is held")?;
        let granted = epoch_clock::boot();
        let write = sqlx::query(SQL.checked_write).bind(self.id).bind(self.body);
        let written = write.bind(&self.scope).bind(epoch).execute(&mut *database);
        let rows = written.await?.rows_affected();
        ensure!(rows == 1, "a write found no lease");
        let release = sqlx::query(SQL.release).bind(&self.scope).bind(epoch);
        let rows = release.execute(database).await?.rows_affected();
        ensure!(rows == 1, "a release found no lease");
        Ok(granted)
    }
}
