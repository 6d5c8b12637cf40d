//! This file tests that the gateway's two kinds of ledger decide as the guards do. A call through a
//! ledger takes two commits, so the suite's cases on crashes, races and failed writes do not apply.
//! The gateway's tests cover those cases.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use epoch_core::{CachedVerifier, PayloadDigest, Reason, Scope, SignedBundle, Trust, Verifier};
use epoch_guard::conformance::{
    Answer, Failure, KeptRefusal, Pause, Request, Resource, State, Suite,
};
use epoch_guard::ledger::{Begun, Call, Entry, Finish, Finished, Matching, Outcome};
use epoch_guard::postgres::PostgresGuard;
use epoch_guard::sqlite::{SqliteGuard, SqliteLedger};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio_postgres::Client;
use uuid::Uuid;

use super::postgres::Driver as _;
use super::server::{DatabaseRoute, NotesDatabase, runtime};
use super::{any, passed, suite};

const CASES: &[&str] = &[
    "decision vectors",
    "another scope",
    "both arrival orders",
    "barrier",
    "forked epoch",
    "void incarnation",
    "replay",
    "changed payload",
    "fence raised without a write",
];

enum Ledger {
    Sqlite(SqliteLedger, PathBuf),
    Postgres(PostgresGuard, Client, Runtime),
}

/// An upstream that cannot fence, behind a ledger.
struct Effects {
    verifier: CachedVerifier,
    ledger: Mutex<Ledger>,
    upstream: Mutex<BTreeMap<Scope, Vec<String>>>,
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 1_000
}

impl Ledger {
    fn begin(&mut self, entry: &Entry) -> Result<Begun, Failure> {
        let matching = &Matching::default();
        match self {
            Self::Postgres(guard, db, runtime) => Ok(runtime
                .block_on(guard.begin_call(db, entry, matching))?
                .begun),
            Self::Sqlite(ledger, _) => {
                let mut batch = ledger.batch(true, now_ms)?;
                Ok((batch.begin(entry, matching)?.begun, batch.commit()?).0)
            }
        }
    }

    fn finish(&mut self, it: &Finish) -> Result<Option<Finished>, Failure> {
        match self {
            Self::Postgres(guard, db, runtime) => Ok(runtime.block_on(guard.finish_call(db, it))?),
            Self::Sqlite(ledger, _) => {
                let batch = ledger.batch(true, now_ms)?;
                Ok((batch.finish(it)?, batch.commit()?).0)
            }
        }
    }
}

impl Resource for Effects {
    fn adopt(&self, bundle: &SignedBundle) -> Result<(), Failure> {
        let chain = std::slice::from_ref(bundle);
        if let Ledger::Postgres(guard, db, runtime) = &mut *self.ledger.lock() {
            runtime.block_on(guard.import_bundles(db, chain, &[]))?;
        }
        Ok(self.verifier.adopt(chain).map(drop)?)
    }

    fn send(&self, request: &Request, _: Pause) -> Result<Answer, Failure> {
        let refused = |reason: Reason, intent_recorded| {
            Ok(Answer::Refused {
                reason,
                intent_recorded,
            })
        };
        let admitted = |revision, outcome, replayed| {
            Ok(Answer::Admitted {
                revision,
                outcome,
                replayed,
            })
        };
        let (token, id) = (
            request.certificate.as_deref().unwrap_or_default(),
            Uuid::now_v7(),
        );
        let certificate = match self.verifier.verify(token, now_ms()) {
            Ok(certificate) => certificate,
            Err(error) => return refused(error.reason(), false),
        };
        let call = request.write.as_ref().map(|write| Call {
            id,
            intent: write.intent().ok().flatten().map(|it| it.id),
            payload: PayloadDigest::of(write.payload.as_bytes()),
            expected_revision: write.expected_revision,
            proof: None,
            summary: String::new(),
            check: None,
        });
        let mut entry = Entry {
            scope: request.scope.clone(),
            token: token.into(),
            certificate,
            confirmed: None,
            call,
        };
        let mut ledger = self.ledger.lock();
        let mut begun = ledger.begin(&entry)?;
        if let Begun::Unconfirmed { challenge, .. } = begun {
            entry.confirmed = Some(challenge);
            begun = ledger.begin(&entry)?;
        }
        match (begun, request.write.clone()) {
            (Begun::Barrier { raised, .. }, None) => Ok(Answer::Advanced { raised }),
            (Begun::Replay { outcome, revision }, _) => admitted(revision, outcome, true),
            (
                Begun::Refused {
                    reason,
                    intent_recorded,
                    ..
                },
                _,
            ) => refused(reason, intent_recorded),
            (Begun::InFlight, Some(write)) => {
                self.upstream
                    .lock()
                    .entry(entry.scope)
                    .or_default()
                    .push(write.payload);
                let outcome = Outcome::Done(write.outcome.clone());
                let finished = ledger.finish(&Finish {
                    call: id,
                    outcome,
                    resolution: None,
                })?;
                admitted(
                    finished.ok_or("the call is gone")?.revision,
                    write.outcome,
                    false,
                )
            }
            other => Err(format!("{other:?}").into()),
        }
    }

    fn read(&self, scope: &Scope) -> Result<State, Failure> {
        let (fence, revision) = match &mut *self.ledger.lock() {
            Ledger::Postgres(guard, db, runtime) => {
                let fence = runtime.block_on(guard.fence(db, scope))?;
                fence.map_or((None, 0), |it| {
                    (Some((it.incarnation, it.epoch)), it.revision)
                })
            }
            Ledger::Sqlite(_, path) => {
                let db = rusqlite::Connection::open(path)?;
                let fence = SqliteGuard::fence(&db, scope)?.map(|it| (it.incarnation, it.epoch));
                (fence, SqliteGuard::revision(&db, scope)?)
            }
        };
        let entries = self.upstream.lock().get(scope).cloned().unwrap_or_default();
        Ok(State {
            fence,
            revision,
            entries,
        })
    }

    fn crash(&self, _: &Request, _: usize) -> Result<bool, Failure> {
        Err("a crash leaves a call in doubt".into())
    }

    fn waiting(&self) -> Result<usize, Failure> {
        Ok(0)
    }

    fn refusals(&self, _: &Scope) -> Result<Vec<KeptRefusal>, Failure> {
        Err("the gateway records them".into())
    }

    fn bypass(&self, _: &Scope, _: usize, _: &Request) -> Result<Option<String>, Failure> {
        Ok(None)
    }
}

fn conforms(suite: Suite, ledger: Ledger) -> anyhow::Result<()> {
    let effects = Effects {
        verifier: CachedVerifier::new(Verifier::pinned(Trust::new(suite.pin())), &[7; 16]),
        ledger: Mutex::new(ledger),
        upstream: Mutex::default(),
    };
    effects.adopt(suite.bundle()).map_err(any)?;
    passed("the ledger", &suite.only(CASES).run(&effects))
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn the_sqlite_ledger_decides_as_the_guards_do() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("ledger.db");
    conforms(suite()?, Ledger::Sqlite(SqliteLedger::open(&path)?, path))
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn the_postgresql_ledger_decides_as_the_guards_do() -> anyhow::Result<()> {
    let (suite, runtime) = (suite()?, runtime()?);
    let server = NotesDatabase::start(&suite.pin(), suite.bundle(), DatabaseRoute::PgBouncer)?;
    server.as_superuser("SELECT epoch_guard.allow_gateway('app')")?;
    let db = runtime.block_on(Client::connect(&server.url()))?;
    conforms(
        suite,
        Ledger::Postgres(PostgresGuard::default(), db, runtime),
    )
}
