//! One asynchronous interface to the two ledgers of `epoch-guard`.

mod file;
mod postgres;
pub(crate) mod sqlite;

use anyhow::{Context as _, Result};
use epoch_guard::ledger::{
    CallRecord, Entry, Finish, Finished, Matched, Matching, RefusalRecord, Resend,
};
use epoch_guard::postgres::GuardError;
use futures::FutureExt as _;
use uuid::Uuid;

use self::postgres::Pool;
use self::sqlite::Committer;
use crate::cluster::Cluster;
use crate::settings::{Settings, WrongSettings};

pub(crate) enum Ledger {
    Sqlite(Committer),
    Postgres(Pool),
}

/// The context of an error after which the operation may have taken effect.
#[derive(Debug)]
pub(crate) struct MayHaveCommitted;

impl std::fmt::Display for MayHaveCommitted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the commit was not confirmed")
    }
}

/// Whether the setting `ledger` names a database server.
pub(crate) fn is_url(ledger: &str) -> bool {
    ledger.contains("://")
}

impl Ledger {
    /// Only a gateway that `will_serve` creates a ledger, and needs the guard's latest step.
    pub(crate) async fn open(settings: &Settings, will_serve: bool) -> Result<Self> {
        let place = settings.ledger().context(WrongSettings)?;
        if !is_url(&place) {
            let opened = Committer::open(place.as_ref(), will_serve).await;
            let opened = opened.with_context(|| format!("cannot open the ledger {place:?}"));
            return opened.map(Self::Sqlite);
        }
        let pool = Pool::new(&place, settings.schema.as_deref()).context(WrongSettings)?;
        let ledger = Self::Postgres(pool);
        let reached = match will_serve {
            true => ledger.probe().await,
            false => ledger.calls(false).await.map(drop),
        };
        reached.context("cannot open the ledger")?;
        Ok(ledger)
    }

    /// PostgreSQL verifies certificates itself, and gets the bundles that it lacks from `cluster`.
    pub(crate) async fn begin(
        &self,
        entry: &Entry,
        matching: &Matching,
        cluster: &dyn Cluster,
    ) -> Result<Matched> {
        let pool = match self {
            Self::Sqlite(file) => {
                let entry = entry.clone();
                let matching = matching.clone();
                return file
                    .write(move |batch| batch.begin_matching(&entry, &matching))
                    .await;
            }
            Self::Postgres(pool) => pool,
        };
        let input = (entry, matching);
        let begin = || {
            pool.run(&input, |guard, db, (entry, matching)| {
                guard.begin_matching(db, entry, matching).boxed()
            })
        };
        let begun = begin().await;
        let error = begun.as_ref().err().and_then(anyhow::Error::downcast_ref);
        if !error
            .and_then(GuardError::refusal)
            .is_some_and(|it| it.needs_bundles)
        {
            return begun;
        }
        let chain = cluster.bundles().await?;
        pool.run(&chain, |guard, db, it| {
            guard.import_bundles(db, &it.0, &it.1).boxed()
        })
        .await?;
        begin().await
    }

    pub(crate) async fn renew(&self, call: Uuid) -> Result<()> {
        match self {
            Self::Sqlite(file) => file.write(move |batch| batch.renew(call)).await,
            Self::Postgres(pool) => {
                pool.run(&call, |guard, db, it| guard.renew_call(db, *it).boxed())
                    .await
            }
        }
    }

    pub(crate) async fn resend(&self, resend: Resend) -> Result<bool> {
        match self {
            Self::Sqlite(file) => file.write(move |batch| batch.resend(&resend)).await,
            Self::Postgres(pool) => {
                pool.run(&resend, |guard, db, resend| {
                    guard.resend_call(db, resend).boxed()
                })
                .await
            }
        }
    }

    /// Fails if a call could not be committed.
    pub(crate) async fn probe(&self) -> Result<()> {
        match self {
            Self::Sqlite(file) => file.probe().await,
            Self::Postgres(pool) => {
                pool.run(&(), |guard, db, ()| guard.probe_ledger(db).boxed())
                    .await
            }
        }
    }

    pub(crate) async fn finish(&self, finish: Finish) -> Result<Option<Finished>> {
        match self {
            Self::Sqlite(file) => file.write(move |batch| batch.finish(&finish)).await,
            Self::Postgres(pool) => {
                pool.run(&finish, |guard, db, it| guard.finish_call(db, it).boxed())
                    .await
            }
        }
    }

    pub(crate) async fn calls(&self, all: bool) -> Result<Vec<CallRecord>> {
        match self {
            Self::Sqlite(file) => file.read(move |batch| batch.calls(all)).await,
            Self::Postgres(pool) => {
                pool.run(&all, |guard, db, it| guard.calls(db, *it).boxed())
                    .await
            }
        }
    }

    pub(crate) async fn record_refusal(&self, record: RefusalRecord) -> Result<()> {
        match self {
            Self::Sqlite(file) => file.write(move |batch| batch.record_refusal(&record)).await,
            Self::Postgres(pool) => {
                pool.run(&record, |guard, db, it| {
                    guard.record_call_refusal(db, it).boxed()
                })
                .await
            }
        }
    }

    /// A JSON array, because the two guards have a type each.
    pub(crate) async fn refusals(&self, limit: u64) -> Result<serde_json::Value> {
        Ok(match self {
            Self::Sqlite(file) => {
                serde_json::to_value(file.read(move |it| it.refusals(limit)).await?)
            }
            Self::Postgres(pool) => {
                let listed = pool.run(&limit, |guard, db, it| {
                    guard.refusals(db, None, *it).boxed()
                });
                serde_json::to_value(listed.await?)
            }
        }?)
    }
}
