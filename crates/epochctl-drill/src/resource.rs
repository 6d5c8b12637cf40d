//! A guarded database, or an API behind a gateway, that the drill creates and throws away.
//!
//! Each write appends a row. The recording's admitted writes are read back from those rows, so they
//! show what took effect and in which order, whatever the guard answered.

pub(crate) mod gateway;
mod postgres;
mod sqlite;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use epoch_core::{Epoch, Reason, SignedBundle};
use epoch_lab::{AdmissionKind, Answer, Event, Request};
use tokio::sync::oneshot;

use self::gateway::GatewayResource;
use self::postgres::PostgresResource;
use self::sqlite::SqliteResource;
use crate::caller::{HeldGrant, RecordedSession};
use crate::recorder::Recorder;
use crate::run::Run;

/// How long the first write of a race keeps its transaction open, so that the second one runs into it.
const RACE_OVERLAP: Duration = Duration::from_millis(300);

/// A row of the table `written`: scope, incarnation and epoch.
type WrittenRow = (String, String, i64);

/// If this sender is given, a write signals on it from inside its transaction, and then keeps the
/// transaction open for [`RACE_OVERLAP`].
type Inside = Option<oneshot::Sender<()>>;

enum Backend {
    Sqlite(SqliteResource),
    Postgres(Box<PostgresResource>),
    Gateway(GatewayResource),
}

pub(crate) struct Resource {
    backend: Backend,
    name: String,
    log: Recorder,
    /// The number of rows that are already in the recording.
    recorded: usize,
}

fn row_of(grant: &HeldGrant) -> Result<WrittenRow> {
    Ok((
        grant.scope.to_string(),
        grant.incarnation.to_string(),
        grant.epoch.get().try_into()?,
    ))
}

impl Resource {
    pub(crate) fn sqlite(run: &Run) -> Result<Self> {
        Ok(Self::new(
            Backend::Sqlite(SqliteResource::create(run)?),
            "SQLite",
            run,
        ))
    }

    pub(crate) async fn postgres(run: &Run) -> Result<Self> {
        let database = Box::new(PostgresResource::create(run).await?);
        Ok(Self::new(Backend::Postgres(database), "PostgreSQL", run))
    }

    pub(crate) async fn gateway(run: &Run) -> Result<Self> {
        let api = GatewayResource::create(run).await?;
        Ok(Self::new(Backend::Gateway(api), "mail API", run))
    }

    fn new(backend: Backend, name: &str, run: &Run) -> Self {
        Self {
            backend,
            name: name.to_owned(),
            log: run.log.clone(),
            recorded: 0,
        }
    }

    /// Gives SQLite's guard the keys that the run trusts now.
    pub(crate) fn trust(&mut self, run: &Run) {
        if let Backend::Sqlite(database) = &mut self.backend {
            database.trust(run);
        }
    }

    /// Hands a chain to PostgreSQL's guard, as any writer can. Returns false if the guard refuses it.
    pub(crate) async fn import(&self, chain: &[SignedBundle]) -> Result<bool> {
        match &self.backend {
            Backend::Postgres(database) => database.import(chain).await,
            Backend::Sqlite(_) | Backend::Gateway(_) => bail!("{} fetches its bundles", self.name),
        }
    }

    /// Writes, and records the call. Returns the reason of a refusal.
    async fn write(
        &self,
        session: &RecordedSession,
        grant: &HeldGrant,
        inside: Inside,
    ) -> Result<Option<Reason>> {
        let sent_us = self.log.now_us();
        let refused = match &self.backend {
            Backend::Sqlite(database) => database.write(grant, inside).await?,
            Backend::Postgres(database) => database.write(grant, inside).await?,
            Backend::Gateway(api) => api.write(grant, inside).await?,
        };
        let answer = refused.map_or(Answer::Ok, |reason| Answer::Refused {
            reason: reason.to_string(),
        });
        session.record(
            sent_us,
            Request::Write {
                scope: grant.scope.clone(),
                epoch: grant.epoch,
            },
            answer,
        );
        Ok(refused)
    }

    /// Writes, and fails unless the write is admitted (`None`) or refused for this reason.
    pub(crate) async fn write_expecting(
        &mut self,
        session: &RecordedSession,
        grant: &HeldGrant,
        expected: Option<Reason>,
    ) -> Result<()> {
        let refused = self.write(session, grant, None).await?;
        self.record_rows(usize::from(refused.is_none())).await?;
        compare(refused, expected)
    }

    /// Begins the `late` write while the transaction of `first` is open. The late write must be
    /// refused.
    pub(crate) async fn race(
        &mut self,
        first: (&RecordedSession, &HeldGrant),
        late: (&RecordedSession, &HeldGrant),
    ) -> Result<()> {
        let (inside, is_inside) = oneshot::channel();
        let second = async {
            is_inside.await?;
            self.write(late.0, late.1, None).await
        };
        let (first, late) = tokio::try_join!(self.write(first.0, first.1, Some(inside)), second)?;
        self.record_rows(
            [first, late]
                .iter()
                .filter(|refusal| refusal.is_none())
                .count(),
        )
        .await?;
        compare(first, None)?;
        compare(late, Some(Reason::EpochSuperseded))
    }

    pub(crate) async fn barrier(&self, grant: &HeldGrant) -> Result<()> {
        match &self.backend {
            Backend::Sqlite(database) => database.barrier(grant)?,
            Backend::Postgres(database) => database.barrier(grant).await?,
            Backend::Gateway(api) => api.barrier(grant).await?,
        }
        self.record(AdmissionKind::Barrier, row_of(grant)?)
    }

    /// Records the table's new rows. Fails unless there are exactly `admitted` of them.
    async fn record_rows(&mut self, admitted: usize) -> Result<()> {
        let rows = match &self.backend {
            Backend::Sqlite(database) => database.rows()?,
            Backend::Postgres(database) => database.rows().await?,
            Backend::Gateway(api) => api.rows().await,
        };
        let known = std::mem::replace(&mut self.recorded, rows.len());
        for row in rows.into_iter().skip(known) {
            self.record(AdmissionKind::Write, row)?;
        }
        ensure!(
            self.recorded == known + admitted,
            "what took effect differs from the guard's answers"
        );
        Ok(())
    }

    fn record(&self, kind: AdmissionKind, (scope, incarnation, epoch): WrittenRow) -> Result<()> {
        self.log.record(Event::Admitted {
            resource: self.name.clone(),
            kind,
            scope: scope.parse()?,
            incarnation: incarnation.parse()?,
            epoch: Epoch::new(epoch.try_into()?)?,
        });
        Ok(())
    }
}

fn compare(refused: Option<Reason>, expected: Option<Reason>) -> Result<()> {
    let outcome = refused.map_or("admitted".to_owned(), |reason| {
        format!("refused with {reason}")
    });
    ensure!(refused == expected, "the write was {outcome}");
    Ok(())
}
