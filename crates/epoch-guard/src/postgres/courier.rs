//! Delivers the cluster's newest trust bundle to a guard, which fetches nothing itself.
//!
//! A write needs an import only if the guard lacks its key. Without a delivery, the guard would
//! keep trusting a retired key for as long as the writers use other keys.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use epoch_core::{BundleRank, SignedBundle};
use serde::de::IgnoredAny;

use super::call::{self, SqlCall};
use super::driver::{Connection, Isolation, Transaction};
use super::error::GuardError;
use super::guard::PostgresGuard;
use super::server_error::ServerError;

/// The pause after another importer was in the way, or the connection failed.
const PAUSE_UNDECIDED: Duration = Duration::from_secs(5);
/// The pause after a refusal. The guard's owner may add a pin or a privilege at any time.
const PAUSE_REFUSED: Duration = Duration::from_secs(60);
/// The pause after a success. A restore of the database may bring an earlier bundle back.
const PAUSE_DELIVERED: Duration = Duration::from_secs(300);
/// After this many tries with another importer in the way, the delivery is reported.
const BLOCKED_TRIES_QUIET: u32 = 12;
/// Gives up soon if another transaction is importing, because that may stay open for long.
const LIMIT_LOCK_WAIT: &str = "SELECT set_config('lock_timeout', '50ms', true)";
const LOCK_NOT_AVAILABLE: &str = "55P03";

#[expect(
    clippy::disallowed_methods,
    reason = "a suspend only delays the repetition of an unchanged chain"
)]
fn now() -> Instant {
    Instant::now()
}

/// Keeps one database's guard up to date with the cluster's trust bundles. Share one courier among
/// all writers to that database.
#[derive(Debug, Default)]
pub struct BundleCourier {
    guard: PostgresGuard,
    last: Mutex<Option<LastDelivery>>,
}

#[derive(Debug)]
struct LastDelivery {
    rank: BundleRank,
    statements: Vec<String>,
    repeat_at: Instant,
    blocked_tries: u32,
    was_reported: bool,
}

impl LastDelivery {
    fn is_of(&self, newest: &SignedBundle, statements: &[String]) -> bool {
        self.rank == newest.bundle().rank() && self.statements == statements
    }
}

impl BundleCourier {
    /// Returns a courier for `guard`. The default is for the schema `epoch_guard`.
    #[must_use]
    pub fn new(guard: PostgresGuard) -> Self {
        let last = Mutex::default();
        Self { guard, last }
    }

    /// Whether [`deliver`](Self::deliver) would use its connection.
    #[must_use]
    pub fn is_due(&self, bundles: &[SignedBundle], statements: &[String]) -> bool {
        bundles.last().is_some_and(|newest| {
            self.last()
                .as_ref()
                .is_none_or(|last| !last.is_of(newest, statements) || last.repeat_at <= now())
        })
    }

    /// Imports the chain in a transaction of its own, if it has changed since the last call. Call
    /// this before each write, with the chain from `epoch-client`'s `Client::trust_chain`. An
    /// unchanged chain is sent only every five minutes, or every minute while the guard refuses it.
    ///
    /// Returns an error for the log, which is no reason to stop the write. A refusal is returned
    /// only once for each chain, and so is another importer that stays in the way.
    pub async fn deliver(
        &self,
        connection: &mut impl Connection,
        bundles: &[SignedBundle],
        statements: &[String],
    ) -> Option<GuardError> {
        let newest = bundles
            .last()
            .filter(|_| self.is_due(bundles, statements))?;
        // Pause first, so that concurrent writers do not all deliver.
        self.pause(newest, statements, PAUSE_UNDECIDED);
        // The newest bundle is usually enough, and the guard would parse every bundle of a chain.
        let only_newest = std::slice::from_ref(newest);
        let mut result = self.import(connection, only_newest, statements).await;
        if bundles.len() > 1 && matches!(result, Err(GuardError::Refused { .. })) {
            result = self.import(connection, bundles, statements).await;
        }
        let Err(error) = result else {
            self.pause(newest, statements, PAUSE_DELIVERED);
            return None;
        };
        let is_blocked = match &error {
            GuardError::Postgres { source, .. } => match ServerError::find(&**source) {
                Some(found) => found.code == LOCK_NOT_AVAILABLE,
                None => return Some(error),
            },
            _ => false,
        };
        if !is_blocked {
            self.pause(newest, statements, PAUSE_REFUSED);
        }
        let mut last = self.last();
        let last = last.as_mut()?;
        last.blocked_tries += u32::from(is_blocked);
        if is_blocked && last.blocked_tries < BLOCKED_TRIES_QUIET {
            return None;
        }
        (!std::mem::replace(&mut last.was_reported, true)).then_some(error)
    }

    async fn import(
        &self,
        connection: &mut impl Connection,
        bundles: &[SignedBundle],
        statements: &[String],
    ) -> Result<(), GuardError> {
        let mut transaction = call::begin(connection, Isolation::ReadCommitted).await?;
        let import = self.guard.import_call(bundles, statements);
        let imported = self.without_waiting(&mut transaction, import).await;
        call::end(transaction, imported).await
    }

    async fn without_waiting(
        &self,
        transaction: &mut impl Transaction,
        import: SqlCall,
    ) -> Result<(), GuardError> {
        let limit = SqlCall::new(&self.guard.schema, "limit the wait", LIMIT_LOCK_WAIT);
        limit.rows::<IgnoredAny>(transaction).await?;
        import.rows::<IgnoredAny>(transaction).await.map(drop)
    }

    fn pause(&self, newest: &SignedBundle, statements: &[String], pause: Duration) {
        let mut last = self.last();
        let same = last.take().filter(|last| last.is_of(newest, statements));
        *last = Some(LastDelivery {
            rank: newest.bundle().rank(),
            statements: statements.to_vec(),
            repeat_at: now() + pause,
            blocked_tries: same.as_ref().map_or(0, |last| last.blocked_tries),
            was_reported: same.is_some_and(|last| last.was_reported),
        });
    }

    fn last(&self) -> MutexGuard<'_, Option<LastDelivery>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
