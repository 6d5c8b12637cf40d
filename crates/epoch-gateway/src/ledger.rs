//! One asynchronous interface to the two ledgers of `epoch-guard`, SQLite's and PostgreSQL's.
//!
//! The decisions are made there: [`epoch_guard::ledger`] describes them. This module only carries
//! operations to the database.
//!
//! **Invariant:** an operation returns `Ok` only after its commit. The gate sends a call on that
//! result, so an earlier `Ok` could leave an effect without a record. An error does not prove the
//! opposite: see [`LedgerError::MayHaveCommitted`].

pub(crate) mod error;
mod file;
mod postgres;
pub(crate) mod sqlite;

use anyhow::Context as _;
use epoch_core::Scope;
use epoch_guard::ledger::{
    CallRecord, EndedIntent, Entry, Failed, Finish, Finished, IntentPast, Matched, Matching,
    RefusalRecord, Reopen, Reopened, Resend,
};
use futures::FutureExt as _;
use uuid::Uuid;

use self::error::{LedgerError, Result};
use self::postgres::Pool;
use self::sqlite::Committer;
use crate::cluster::Cluster;
use crate::settings::{Settings, WrongSettings, is_url, ledger_place};

pub(crate) enum Ledger {
    Sqlite(Committer),
    Postgres(Box<Pool>),
}

impl Ledger {
    /// Creates a SQLite ledger, and returns its path.
    pub(crate) async fn create(settings: &Settings) -> anyhow::Result<String> {
        let place = ledger_place::of(settings).context(WrongSettings)?;
        if is_url(&place) {
            let advice = "create a PostgreSQL ledger with `epochctl guard install --database URL \
                --pin PIN --gateway ROLE`";
            return Err(anyhow::Error::msg(advice).context(WrongSettings));
        }
        let created = file::create(place.as_ref()).await;
        created.with_context(|| format!("cannot create the ledger {place:?}"))?;
        Ok(place)
    }

    /// Opens a ledger that exists. If `will_serve` is true, this checks that a PostgreSQL ledger can
    /// commit a call, and otherwise only that it can be read.
    pub(crate) async fn open(settings: &Settings, will_serve: bool) -> anyhow::Result<Self> {
        let place = ledger_place::of(settings).context(WrongSettings)?;
        if !is_url(&place) {
            let opened = Committer::open(place.as_ref()).await;
            let opened = opened.with_context(|| format!("cannot open the ledger {place:?}"));
            return opened.map(Self::Sqlite);
        }
        let pool = Pool::new(&place, settings.schema.as_deref()).context(WrongSettings)?;
        let ledger = Self::Postgres(Box::new(pool));
        let reached = match will_serve {
            true => ledger.probe().await,
            false => ledger.calls(false).await.map(drop),
        };
        reached.context("cannot open the ledger")?;
        Ok(ledger)
    }

    /// Decides on a write or a barrier, raises the fence, and records an admitted call.
    ///
    /// PostgreSQL verifies certificates itself, and gets the bundles that it lacks from `cluster`.
    pub(crate) async fn begin(
        &self,
        entry: &Entry,
        matching: &Matching,
        cluster: &dyn Cluster,
    ) -> Result<Matched> {
        let pool = match self {
            Self::Sqlite(committer) => {
                let entry = entry.clone();
                let matching = matching.clone();
                return committer
                    .write(move |batch| batch.begin(&entry, &matching))
                    .await;
            }
            Self::Postgres(pool) => pool,
        };
        let input = (entry, matching);
        let begin = || {
            pool.run(&input, |guard, db, (entry, matching)| {
                guard.begin_call(db, entry, matching).boxed()
            })
        };
        let begun = begin().await;
        if !begun.as_ref().is_err_and(LedgerError::needs_bundles) {
            return begun;
        }
        pool.import(cluster).await?;
        begin().await
    }

    /// Fails while PostgreSQL refuses the bundles that a write has needed, as it does if it lacks
    /// the pin of a new root key.
    pub(crate) async fn repeat_refused_import(&self, cluster: &dyn Cluster) -> Result<()> {
        match self {
            Self::Postgres(pool) if pool.has_refused_import() => pool.import(cluster).await,
            Self::Postgres(_) | Self::Sqlite(_) => Ok(()),
        }
    }

    /// Extends the lease of a call in flight.
    pub(crate) async fn renew(&self, call: Uuid) -> Result<()> {
        match self {
            Self::Sqlite(committer) => committer.write(move |batch| batch.renew(call)).await,
            Self::Postgres(pool) => {
                pool.run(&call, |guard, db, call| guard.renew_call(db, *call).boxed())
                    .await
            }
        }
    }

    /// Whether an open call may be sent again. With a new id, this takes the call over.
    pub(crate) async fn resend(&self, resend: Resend) -> Result<bool> {
        match self {
            Self::Sqlite(committer) => committer.write(move |batch| batch.resend(&resend)).await,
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
            Self::Sqlite(committer) => committer.probe().await,
            Self::Postgres(pool) => {
                pool.run(&(), |guard, db, ()| guard.probe_ledger(db).boxed())
                    .await
            }
        }
    }

    /// Stores a call's outcome. Returns `None` if the call has already ended, or if `finish` is a
    /// resolution of a doubt but the call is still in flight.
    pub(crate) async fn finish(&self, finish: Finish) -> Result<Option<Finished>> {
        match self {
            Self::Sqlite(committer) => committer.write(move |batch| batch.finish(&finish)).await,
            Self::Postgres(pool) => {
                pool.run(&finish, |guard, db, finish| {
                    guard.finish_call(db, finish).boxed()
                })
                .await
            }
        }
    }

    /// Ends a call as failed. `None` if it has ended before.
    pub(crate) async fn fail(&self, failed: Failed) -> Result<Option<Finished>> {
        match self {
            Self::Sqlite(committer) => committer.write(move |batch| batch.fail(&failed)).await,
            Self::Postgres(pool) => {
                pool.run(&failed, |guard, db, failed| {
                    guard.fail_call(db, failed).boxed()
                })
                .await
            }
        }
    }

    pub(crate) async fn reopen(&self, reopen: Reopen) -> Result<Reopened> {
        match self {
            Self::Sqlite(committer) => committer.write(move |batch| batch.reopen(&reopen)).await,
            Self::Postgres(pool) => {
                pool.run(&reopen, |guard, db, reopen| {
                    guard.reopen_intent(db, reopen).boxed()
                })
                .await
            }
        }
    }

    /// Returns a scope's done and failed intents, the newest first.
    pub(crate) async fn intents(&self, scope: Scope, limit: u64) -> Result<Vec<EndedIntent>> {
        match self {
            Self::Sqlite(committer) => {
                committer
                    .read(move |batch| batch.intents(&scope, limit))
                    .await
            }
            Self::Postgres(pool) => {
                pool.run(&scope, |guard, db, scope| {
                    guard.ended_intents(db, scope, limit).boxed()
                })
                .await
            }
        }
    }

    pub(crate) async fn past(
        &self,
        scope: String,
        intent: String,
        check: Option<String>,
    ) -> Result<IntentPast> {
        match self {
            Self::Sqlite(committer) => {
                committer
                    .read(move |batch| batch.past(&scope, &intent, check.as_deref()))
                    .await
            }
            Self::Postgres(pool) => {
                pool.run(
                    &(scope, intent, check),
                    |guard, db, (scope, intent, check)| {
                        guard
                            .intent_past(db, scope, intent, check.as_deref())
                            .boxed()
                    },
                )
                .await
            }
        }
    }

    /// The calls in doubt. `all` adds those in flight and the resolved ones.
    pub(crate) async fn calls(&self, all: bool) -> Result<Vec<CallRecord>> {
        match self {
            Self::Sqlite(committer) => committer.read(move |batch| batch.calls(all)).await,
            Self::Postgres(pool) => {
                pool.run(&all, |guard, db, all| guard.calls(db, *all).boxed())
                    .await
            }
        }
    }

    pub(crate) async fn record_refusal(&self, record: RefusalRecord) -> Result<()> {
        match self {
            Self::Sqlite(committer) => {
                committer
                    .write(move |batch| batch.record_refusal(&record))
                    .await
            }
            Self::Postgres(pool) => {
                pool.run(&record, |guard, db, record| {
                    guard.record_call_refusal(db, record).boxed()
                })
                .await
            }
        }
    }

    /// The latest refusals, as a JSON array. JSON is used because the SQLite and PostgreSQL guards
    /// have different types for a refusal.
    pub(crate) async fn refusals(&self, limit: u64) -> Result<serde_json::Value> {
        match self {
            Self::Sqlite(committer) => {
                let refusals = committer.read(move |batch| batch.refusals(limit)).await?;
                Ok(serde_json::to_value(refusals)?)
            }
            Self::Postgres(pool) => {
                let listing = pool.run(&limit, |guard, db, limit| {
                    guard.refusals(db, None, *limit).boxed()
                });
                Ok(serde_json::to_value(listing.await?)?)
            }
        }
    }
}
