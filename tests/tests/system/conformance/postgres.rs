//! The PostgreSQL guard as a resource for the suite, over either driver.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use epoch_core::{Scope, SignedBundle};
use epoch_guard::conformance::{
    self, Answer, Change, Failure, KeptRefusal, Pause, Request, Resource, State,
};
use epoch_guard::postgres::{
    Admitted, Connection, GuardError, Isolation, PostgresGuard, Transaction, Write, WriteError,
};
use epoch_tests::wait::BOUND;
use parking_lot::Mutex;
use sqlx::PgConnection;
use tokio::runtime::Runtime;
use tokio_postgres::{Client, NoTls};

use super::bypass;
use super::paused::{PausePoint, Paused, pass};
use super::planted::GuardBug;
use super::server::{NotesDatabase, runtime};

pub(super) const APPEND: &str = "INSERT INTO note (scope, entry) VALUES ($1, $2)";
pub(super) const CLEAR: &str = "DELETE FROM note WHERE scope = $1";

pub(super) trait Driver: Connection + Sized {
    const NAME: &str;

    async fn connect(url: &str) -> Result<Self, Self::Error>;
}

impl Driver for Client {
    const NAME: &str = "tokio-postgres";

    async fn connect(url: &str) -> Result<Self, Self::Error> {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

impl Driver for PgConnection {
    const NAME: &str = "sqlx";

    async fn connect(url: &str) -> Result<Self, Self::Error> {
        <Self as sqlx::Connection>::connect(url).await
    }
}

/// A connection with its own runtime. The connection sends nothing once that runtime stops. So
/// dropping this value closes the socket as a killed process would, without a rollback or a final
/// message.
struct OwnedConnection<D> {
    connection: Paused<D>,
    runtime: Runtime,
}

pub(super) struct PostgresNotes<D> {
    url: String,
    guard: PostgresGuard,
    idle: Mutex<Vec<OwnedConnection<D>>>,
    pub(super) bug: Option<GuardBug>,
}

#[derive(Debug)]
pub(super) enum BusinessError<E> {
    Requested,
    Sql(E),
}

impl<E: Error> std::fmt::Display for BusinessError<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the note was not written")
    }
}

impl<E: Error + 'static> Error for BusinessError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Requested => None,
            Self::Sql(error) => Some(error),
        }
    }
}

pub(super) async fn business<T: Transaction>(
    transaction: &mut T,
    scope: &Scope,
    write: &conformance::Write,
) -> Result<Vec<u8>, BusinessError<T::Error>> {
    let parameters = [Some(scope.as_str()), Some(write.payload.as_str())];
    let done = match write.change {
        Change::Append | Change::AppendAndFail => transaction.texts(APPEND, &parameters).await,
        Change::Clear => transaction.texts(CLEAR, &parameters[..1]).await,
    };
    done.map_err(BusinessError::Sql)?;
    match write.change {
        Change::AppendAndFail => Err(BusinessError::Requested),
        Change::Append | Change::Clear => Ok(write.outcome.clone()),
    }
}

pub(super) fn admitted(admitted: Admitted) -> Result<Answer, Failure> {
    Ok(Answer::Admitted {
        revision: admitted.revision,
        outcome: admitted.outcome.ok_or("no outcome was stored")?,
        replayed: admitted.replayed,
    })
}

pub(super) fn refused(error: GuardError) -> Result<Answer, Failure> {
    match error.refusal() {
        Some(refusal) => Ok(Answer::Refused {
            reason: refusal.reason,
            intent_recorded: refusal.intent_recorded,
        }),
        None if error.retryable() => Ok(Answer::Conflict),
        None => Err(error.into()),
    }
}

async fn select(
    connection: &mut impl Connection,
    sql: &str,
    parameters: &[Option<&str>],
) -> Result<Vec<String>, Failure> {
    let mut transaction = connection.begin(Isolation::ReadCommitted).await?;
    let rows = transaction.texts(sql, parameters).await?;
    transaction.commit().await?;
    Ok(rows)
}

impl<D: Driver> PostgresNotes<D> {
    pub(super) fn new(server: &NotesDatabase, isolation: Isolation) -> Self {
        Self {
            url: server.url(),
            guard: PostgresGuard::default().with_isolation(isolation),
            idle: Mutex::default(),
            bug: None,
        }
    }

    fn session(&self, gate: PausePoint) -> Result<OwnedConnection<D>, Failure> {
        let idle = self.idle.lock().pop();
        let (inner, runtime) = match idle {
            Some(session) => (session.connection.inner, session.runtime),
            None => {
                let runtime = runtime()?;
                (runtime.block_on(D::connect(&self.url))?, runtime)
            }
        };
        let connection = Paused { inner, gate };
        Ok(OwnedConnection {
            connection,
            runtime,
        })
    }

    /// Lends a connection to `work`. If `work` fails, the connection is closed.
    fn with<T>(
        &self,
        pause: Pause,
        work: impl AsyncFnOnce(&mut Paused<D>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut session = self.session(Arc::new(move || {
            pause();
            true
        }))?;
        let bounded = async { tokio::time::timeout(BOUND, work(&mut session.connection)).await };
        let result = session.runtime.block_on(bounded)??;
        let mut idle = self.idle.lock();
        idle.push(session);
        Ok(result)
    }

    fn unpaused<T>(
        &self,
        work: impl AsyncFnOnce(&mut Paused<D>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.with(Arc::new(|| ()), work)
    }

    async fn answer(
        &self,
        connection: &mut Paused<D>,
        request: &Request,
    ) -> Result<Answer, Failure> {
        let (scope, certificate) = (&request.scope, request.certificate.as_deref());
        let Some(change) = &request.write else {
            let certificate = certificate.unwrap_or_default();
            let receipt = self.guard.advance(connection, scope, certificate).await;
            let raised = receipt.map(|receipt| receipt.raised);
            return raised.map_or_else(refused, |raised| Ok(Answer::Advanced { raised }));
        };
        let intent = change.intent()?;
        let write = Write {
            scope,
            certificate,
            intent: intent.as_ref(),
            expected_revision: change.expected_revision,
        };
        if let Some(bug) = self.bug {
            return bug.write(&self.guard, connection, &write, change).await;
        }
        let written = self.guard.write(connection, &write, async |transaction| {
            business(transaction, scope, change).await
        });
        match written.await {
            Ok(done) => admitted(done),
            Err(WriteError::Guard(error)) => refused(error),
            Err(WriteError::Business(BusinessError::Requested)) => Ok(Answer::Failed),
            Err(error) => Err(error.into()),
        }
    }
}

impl<D: Driver> Resource for PostgresNotes<D> {
    fn adopt(&self, bundle: &SignedBundle) -> Result<(), Failure> {
        let chain = std::slice::from_ref(bundle);
        self.unpaused(async |connection| {
            let is_new = self.guard.import_bundles(connection, chain, &[]).await?;
            Ok(is_new.ok_or("the bundle was not adopted")?)
        })
    }

    fn send(&self, request: &Request, pause: Pause) -> Result<Answer, Failure> {
        self.with(pause, async |connection| {
            self.answer(connection, request).await
        })
    }

    fn crash(&self, request: &Request, step: usize) -> Result<bool, Failure> {
        let reached = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&reached);
        let gate: PausePoint = Arc::new(move || counter.fetch_add(1, Ordering::Relaxed) < step);
        let mut session = self.session(Arc::clone(&gate))?;
        let mut sending = pin!(async {
            self.answer(&mut session.connection, request).await?;
            pass(&gate).await;
            Ok(false)
        });
        session.runtime.block_on(std::future::poll_fn(|context| {
            match sending.as_mut().poll(context) {
                Poll::Pending if reached.load(Ordering::Relaxed) > step => Poll::Ready(Ok(true)),
                polled => polled,
            }
        }))
    }

    fn waiting(&self) -> Result<usize, Failure> {
        // This count is never out of date: PostgreSQL passes a lock on to the next waiter before
        // the previous holder's commit returns.
        let sql = "SELECT DISTINCT pid::text FROM pg_locks WHERE NOT granted";
        self.unpaused(async |connection| Ok(select(connection, sql, &[]).await?.len()))
    }

    fn read(&self, scope: &Scope) -> Result<State, Failure> {
        let sql = "SELECT entry FROM note WHERE scope = $1 ORDER BY number";
        self.unpaused(async |connection| {
            let fence = self.guard.fence(connection, scope).await?;
            Ok(State {
                revision: fence.as_ref().map_or(0, |fence| fence.revision),
                fence: fence.map(|fence| (fence.incarnation, fence.epoch)),
                entries: select(connection, sql, &[Some(scope.as_str())]).await?,
            })
        })
    }

    fn refusals(&self, scope: &Scope) -> Result<Vec<KeptRefusal>, Failure> {
        self.unpaused(async |connection| {
            let records = self.guard.refusals(connection, Some(scope), 100).await?;
            let kept = records.into_iter().map(|record| KeptRefusal {
                reason: record.reason,
                holder: record.holder,
                epoch: record.epoch,
                intent: record.intent,
            });
            Ok(kept.collect())
        })
    }

    fn bypass(
        &self,
        scope: &Scope,
        way: usize,
        other: &Request,
    ) -> Result<Option<String>, Failure> {
        self.unpaused(async |connection| bypass::try_one(connection, scope, way, other).await)
    }
}
