//! The job in Rust, on each system. The workers are tasks of the generator.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Grant, OpenOptions};
use epoch_guard::postgres::{PostgresGuard, Write};
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use sqlx::PgConnection;

use super::case::{Case, JobForm, RENEW_EVERY, TTL};
use super::database::SQL;
use super::servers::{Grantor, Servers};
use super::tally::Tally;
use crate::load::Load;
use crate::scopes;
use crate::system::Connection as _;
use crate::system::etcd::connection::EtcdConnection;

/// The length of a job's id, equal to that of the UUIDs that the other languages use.
const ID_BYTES: usize = 32;

/// The client through which a worker acquires its scopes.
enum Way {
    Epochd(Client, JobForm),
    Etcd(EtcdLease),
    LeaseTable,
}

/// The lease in etcd under which a worker creates the keys of all its jobs.
struct EtcdLease {
    etcd: EtcdConnection,
    id: i64,
    /// The time of the last renewal, on the boot clock.
    renewed: Duration,
}

impl EtcdLease {
    async fn open(mut etcd: EtcdConnection) -> Result<Self> {
        let renewed = epoch_os::clock::boot();
        let id = etcd.open_for(TTL).await?;
        Ok(Self { etcd, id, renewed })
    }

    async fn renew_if_due(&mut self) -> Result<()> {
        if epoch_os::clock::since(self.renewed) < RENEW_EVERY {
            return Ok(());
        }
        self.renewed = epoch_os::clock::boot();
        let mut answers = self.etcd.keep_alive(stream::iter([self.id])).await?;
        answers.next().await.context("a keepalive has no answer")?
    }
}

/// The row that a job writes, and its scope.
struct Job<'a> {
    id: &'a str,
    scope: String,
    body: &'a str,
}

pub(super) async fn start(
    servers: &Servers,
    case: &Case,
    tally: &Tally,
    load: &mut Load,
) -> Result<()> {
    let workers = case.workers;
    let ways: Vec<_> = match &servers.grantor {
        Grantor::Epochd(cluster) => {
            let clients = std::iter::repeat_n(cluster.library_client()?, workers);
            let way = |client| Way::Epochd(client, case.form);
            clients.map(way).collect()
        }
        Grantor::Etcd(cluster) => {
            let connections = cluster.connect(workers).await?;
            let leases = try_join_all(connections.into_iter().map(EtcdLease::open)).await?;
            leases.into_iter().map(Way::Etcd).collect()
        }
        Grantor::LeaseTable => (0..workers).map(|_| Way::LeaseTable).collect(),
    };
    for way in ways {
        let database = servers.database.connect().await?;
        load.spawn(work(way, database, case.name.clone(), tally.clone()));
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
        let began = epoch_os::clock::boot();
        let granted = match &mut way {
            Way::Epochd(client, form) => {
                Box::pin(job.on_epochd(client, *form, &mut database)).await?
            }
            Way::Etcd(lease) => job.on_etcd(lease, &mut database).await?,
            Way::LeaseTable => job.on_lease_table(&mut database).await?,
        };
        tally.record(granted - began, epoch_os::clock::since(began));
    }
    Ok(())
}

/// Each method `on_…` runs the job on one system, and returns the time of the grant on the boot
/// clock.
impl Job<'_> {
    async fn on_epochd(
        &self,
        client: &Client,
        form: JobForm,
        database: &mut PgConnection,
    ) -> Result<Duration> {
        let scope = self.scope.parse()?;
        let request = client.hold(&scope, &"bench".parse()?, OpenOptions::new(TTL));
        let grant = request.send().await?;
        let granted = epoch_os::clock::boot();
        if form == JobForm::TokenColumn {
            self.write_with_token(grant.epoch().get(), database).await?;
        } else {
            self.write_under_guard(&grant, database).await?;
        }
        let was_open = grant.session().close().await?;
        ensure!(was_open, "a session has ended by itself");
        Ok(granted)
    }

    async fn write_under_guard(&self, grant: &Grant, database: &mut PgConnection) -> Result<()> {
        let certificate = grant.certificate();
        let write = Write {
            scope: grant.scope(),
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
        Ok(())
    }

    async fn write_with_token(&self, token: u64, database: &mut PgConnection) -> Result<()> {
        let write = sqlx::query(SQL.token_write).bind(self.id).bind(self.body);
        let written = write.bind(i64::try_from(token)?).execute(database);
        let rows = written.await?.rows_affected();
        ensure!(rows == 1, "a write found a higher token");
        Ok(())
    }

    async fn on_etcd(
        &self,
        lease: &mut EtcdLease,
        database: &mut PgConnection,
    ) -> Result<Duration> {
        lease.renew_if_due().await?;
        let held = lease.etcd.acquire(&lease.id, self.scope.clone()).await?;
        let granted = epoch_os::clock::boot();
        self.write_with_token(held.epoch, database).await?;
        lease.etcd.release(&lease.id, held).await?;
        Ok(granted)
    }

    async fn on_lease_table(&self, database: &mut PgConnection) -> Result<Duration> {
        let claim = sqlx::query_scalar(SQL.claim).bind(&self.scope);
        // `fetch_all` reads to the end of the answer, which comes after the commit.
        let epoch = claim.fetch_all(&mut *database).await?.pop();
        let epoch: i64 = epoch.context("a new scope is held")?;
        let granted = epoch_os::clock::boot();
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
