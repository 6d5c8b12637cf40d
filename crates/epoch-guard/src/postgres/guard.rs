//! This module runs guarded writes, either in a transaction that the guard begins or in the
//! caller's own transaction.

use std::error::Error;

use epoch_core::{IntentId, Scope};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::call::{self, SqlCall};
use super::driver::{Connection, Isolation, Transaction};
use super::error::{GuardError, WriteError};
use super::nesting::{DATABASE, LockedFences, TransactionIdentity, refuse_if_nested};
use super::refusal::SqlRefusal;
use super::request::{Admitted, Write};
use super::schema::Schema;

/// The most challenges that one write answers. A challenge changes only if the database has another
/// failover or restore before the answer arrives.
const ANSWERS_MAX: usize = 3;

/// The guard in one schema. It holds no connection and no state.
#[derive(Debug, Clone, Default)]
pub struct PostgresGuard {
    pub(super) schema: Schema,
    pub(super) isolation: Isolation,
}

#[derive(Deserialize)]
struct AdmissionRow {
    replayed: bool,
    revision: u64,
    #[serde(deserialize_with = "call::hex")]
    outcome: Option<Vec<u8>>,
    #[serde(flatten)]
    place: TransactionIdentity,
}

impl PostgresGuard {
    /// Returns the guard that is installed in `schema`. The default is `epoch_guard`.
    #[must_use]
    pub fn new(schema: Schema) -> Self {
        Self {
            schema,
            isolation: Isolation::default(),
        }
    }

    /// Sets the isolation level of [`write`](Self::write). The default is `READ COMMITTED`.
    #[must_use]
    pub fn with_isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Runs `business` if the certificate, the intent and the expected revision allow it. Fence,
    /// intent, revision and the business write commit together or not at all.
    ///
    /// `business` gets the driver's transaction, which it must not end. It returns the outcome,
    /// which a retry of the same intent gets instead of a second effect.
    ///
    /// If this future is dropped, the transaction rolls back, unless its commit was sent already.
    /// `sqlx` sends that rollback when the connection returns to its pool or is next used; until
    /// then, the fence stays locked.
    ///
    /// # Errors
    /// A refusal, also one by a protected table in `business`: it is recorded after the rollback.
    /// A [retryable](GuardError::retryable) conflict, the business write's own error, or a failure
    /// of PostgreSQL. [`GuardError::Nested`] inside another write to the same scope.
    pub async fn write<C: Connection, E: Error + 'static>(
        &self,
        connection: &mut C,
        write: &Write<'_>,
        business: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<Vec<u8>, E>,
    ) -> Result<Admitted, WriteError<E>> {
        self.write_once(connection, write, &mut Some(business))
            .await
    }

    /// Like [`write`](Self::write), but continues automatically after a failover or a restore of
    /// the database. It passes the database's challenge to `answer`, and presents the certificate
    /// that comes back. With `epoch-client`, that is
    /// `async |challenge| grant.answer(challenge).await`.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write), or [`GuardError::Unanswered`].
    pub async fn write_answering<C: Connection, E: Error + 'static, A>(
        &self,
        connection: &mut C,
        write: &Write<'_>,
        answer: impl AsyncFn(&str) -> Result<String, A>,
        business: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<Vec<u8>, E>,
    ) -> Result<Admitted, WriteError<E>>
    where
        A: Into<Box<dyn Error + Send + Sync>>,
    {
        let mut business = Some(business);
        let mut result = self.write_once(connection, write, &mut business).await;
        for _ in 0..ANSWERS_MAX {
            let (Err(WriteError::Guard(error)), Some(_)) = (&result, &business) else {
                break;
            };
            let Some(challenge) = error
                .refusal()
                .and_then(|refusal| refusal.challenge.clone())
            else {
                break;
            };
            let certificate = answer(&challenge).await.map_err(|error| {
                let source = error.into();
                GuardError::Unanswered { source }
            })?;
            let certificate = Some(certificate.as_str());
            let write = Write {
                certificate,
                ..*write
            };
            result = self.write_once(connection, &write, &mut business).await;
        }
        result
    }

    /// Tries the write in one transaction. `business` is consumed only if the write is admitted.
    async fn write_once<C: Connection, E: Error + 'static>(
        &self,
        connection: &mut C,
        write: &Write<'_>,
        business: &mut Option<impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<Vec<u8>, E>>,
    ) -> Result<Admitted, WriteError<E>> {
        let mut transaction = call::begin(connection, self.isolation).await?;
        let result = self.try_once(&mut transaction, write, business).await;
        match call::end_checked(transaction, result).await {
            Err(WriteError::Guard(error)) => Err(self
                .record_if_refused(connection, error, write.certificate)
                .await
                .into()),
            result => result,
        }
    }

    /// Admits and runs the write. Returns the result, and the transaction's id if the commit has to
    /// check it.
    async fn try_once<T: Transaction, E: Error + 'static>(
        &self,
        transaction: &mut T,
        write: &Write<'_>,
        business: &mut Option<impl AsyncFnOnce(&mut T) -> Result<Vec<u8>, E>>,
    ) -> Result<(Admitted, Option<u64>), WriteError<E>> {
        let (mut admitted, place) = self.admission(transaction, write).await?;
        let Some(business) = business.take_if(|_| !admitted.replayed) else {
            return Ok((admitted, None));
        };
        let id = place.transaction;
        let grant = (write.scope, write.certificate.unwrap_or_default());
        let locked = LockedFences::new(&self.schema, place, &[grant]);
        let outcome = locked.around(business(transaction)).await;
        let outcome = admitted
            .outcome
            .insert(outcome.map_err(WriteError::of_business)?);
        let Some(intent) = write.intent else {
            return Ok((admitted, Some(id)));
        };
        let select = "SELECT epoch_guard.finish($1, $2, decode($3, 'hex'))::text
            WHERE pg_current_xact_id_if_assigned()::text = $4";
        let call = SqlCall::new(&self.schema, "store the outcome", select)
            .text(write.scope.as_str())
            .text(intent.id.as_str())
            .bytes(Some(outcome))
            .number(Some(id));
        if call.rows::<IgnoredAny>(transaction).await?.is_empty() {
            return Err(GuardError::TransactionEnded.into());
        }
        Ok((admitted, None))
    }

    /// Admits a write in the caller's transaction, and locks the fence until that ends. If the
    /// answer is a replay, skip the write and commit.
    ///
    /// # Errors
    /// The same errors as [`write`](Self::write), but a refusal is not recorded: roll back, then
    /// pass it to [`record_refusal`](Self::record_refusal).
    pub async fn admit(
        &self,
        transaction: &mut impl Transaction,
        write: &Write<'_>,
    ) -> Result<Admitted, GuardError> {
        Ok(self.admission(transaction, write).await?.0)
    }

    /// Like `admit`, but also returns the identity of the transaction.
    async fn admission(
        &self,
        transaction: &mut impl Transaction,
        write: &Write<'_>,
    ) -> Result<(Admitted, TransactionIdentity), GuardError> {
        refuse_if_nested(&self.schema, transaction, write.scope, write.certificate).await?;
        let select = format!(
            "SELECT replayed, revision, encode(outcome, 'hex') AS outcome,
                pg_current_xact_id()::text::bigint AS transaction, {DATABASE} AS database
            FROM epoch_guard.admit($1, $2, $3, NULL, $4::bigint, decode($5, 'hex'))"
        );
        let call = SqlCall::new(&self.schema, "admit the write", &select)
            .text(write.certificate)
            .text(write.scope.as_str())
            .text(write.intent.map(|intent| intent.id.as_str()))
            .number(write.expected_revision)
            .bytes(write.intent.map(|intent| intent.payload.0.as_slice()));
        let row: AdmissionRow = call.single_row(call.rows(transaction).await?)?;
        let admitted = Admitted {
            outcome: row.outcome,
            revision: row.revision,
            replayed: row.replayed,
        };
        Ok((admitted, row.place))
    }

    /// Stores what a replay of the intent returns. Call it in the transaction that admitted it.
    ///
    /// # Errors
    /// This transaction has not admitted the intent, the outcome is too large, or PostgreSQL fails.
    pub async fn finish(
        &self,
        transaction: &mut impl Transaction,
        scope: &Scope,
        intent: &IntentId,
        outcome: &[u8],
    ) -> Result<(), GuardError> {
        let select = "SELECT FROM epoch_guard.finish($1, $2, decode($3, 'hex'))";
        let call = SqlCall::new(&self.schema, "store the outcome", select)
            .text(scope.as_str())
            .text(intent.as_str())
            .bytes(Some(outcome));
        call.rows::<IgnoredAny>(transaction).await.map(drop)
    }

    /// Records a refusal of [`admit`](Self::admit), in a transaction of its own. Pass the same
    /// certificate: if it is above the fence, this raises the fence again after the rollback.
    ///
    /// # Errors
    /// The connection is still in its transaction, or PostgreSQL fails.
    pub async fn record_refusal(
        &self,
        connection: &mut impl Connection,
        refusal: &SqlRefusal,
        certificate: Option<&str>,
    ) -> Result<(), GuardError> {
        let select = "SELECT FROM epoch_guard.record_refusal($1::jsonb, $2)";
        let call = SqlCall::new(&self.schema, "record the refusal", select)
            .text(refusal.detail.as_str())
            .text(certificate);
        call.run::<IgnoredAny>(connection).await.map(drop)
    }

    /// Records the error if it is a refusal. A failure to do so must not hide the refusal.
    pub(super) async fn record_if_refused(
        &self,
        connection: &mut impl Connection,
        mut error: GuardError,
        certificate: Option<&str>,
    ) -> GuardError {
        if let GuardError::Refused { refusal, recorded } = &mut error
            && refusal.is_recordable()
        {
            let result = self.record_refusal(connection, refusal, certificate).await;
            *recorded = result.is_ok();
        }
        error
    }
}
