//! One transaction over many scopes.

use std::error::Error;

use epoch_core::Scope;
use serde::de::IgnoredAny;

use super::call::{self, SqlCall};
use super::driver::{Connection, Isolation, Transaction};
use super::error::{GuardError, WriteError};
use super::guard::PostgresGuard;
use super::nesting::{DATABASE, LockedFences, TransactionIdentity, refuse_if_nested};

/// The most barriers in one transaction. Each new fence takes a subtransaction, and a transaction
/// with more than 64 subtransactions slows down every snapshot on the server.
const BARRIERS_PER_COMMIT: usize = 32;

impl PostgresGuard {
    /// Runs `business` in one transaction that has admitted every scope with its certificate. It
    /// takes no intents or expected revisions: for those, call [`admit`](Self::admit).
    ///
    /// This method first commits a [barrier](Self::advance) for each scope. So the database
    /// verifies the signatures, which is most of the work, before the transaction locks the fences.
    /// Committed barriers stay if the write fails, so a retry does not verify again. To verify on
    /// several cores, call `advance` on several connections beforehand.
    ///
    /// # Errors
    /// The same errors as [`write`](Self::write). If one scope is refused, nothing is written.
    pub async fn write_many<C: Connection, T, E: Error + 'static>(
        &self,
        connection: &mut C,
        grants: &[(&Scope, &str)],
        business: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, WriteError<E>> {
        // Lock the scopes in a fixed order, so that two batches cannot deadlock.
        let mut grants = grants.to_vec();
        grants.sort_unstable_by_key(|(scope, _)| scope.as_str());
        match self.write_sorted(connection, &grants, business).await {
            Err(WriteError::Guard(error)) => {
                Err(self.record_if_refused(connection, error, None).await.into())
            }
            result => result,
        }
    }

    async fn write_sorted<C: Connection, T, E: Error + 'static>(
        &self,
        connection: &mut C,
        grants: &[(&Scope, &str)],
        business: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, WriteError<E>> {
        for some in grants.chunks(BARRIERS_PER_COMMIT) {
            let mut transaction = call::begin(connection, Isolation::ReadCommitted).await?;
            let result = self.present(&mut transaction, "advance", some).await;
            call::end(transaction, result).await?;
        }
        let mut transaction = call::begin(connection, self.isolation).await?;
        let result = async {
            let place = self.present(&mut transaction, "admit", grants).await?;
            let id = place.transaction;
            let locked = LockedFences::new(&self.schema, place, grants);
            let value = locked.around(business(&mut transaction)).await;
            Ok((value.map_err(WriteError::of_business)?, Some(id)))
        };
        let result = result.await;
        call::end_checked(transaction, result).await
    }

    /// Calls `function` for each grant, in order.
    async fn present(
        &self,
        transaction: &mut impl Transaction,
        function: &str,
        grants: &[(&Scope, &str)],
    ) -> Result<TransactionIdentity, GuardError> {
        let mut pairs = Vec::new();
        for (scope, certificate) in grants {
            refuse_if_nested(&self.schema, transaction, scope, Some(certificate)).await?;
            pairs.push([scope.to_string(), call::without_nul(certificate)]);
        }
        let pairs = serde_json::json!(pairs).to_string();
        // The server logs the parameters of a slow statement, so send the certificates first, in a
        // separate fast statement.
        let select = "SELECT FROM set_config('epochd.grants', $1, true)";
        let call = SqlCall::new(&self.schema, "take the certificates", select).text(pairs.as_str());
        call.rows::<IgnoredAny>(transaction).await?;
        let select = format!(
            "SELECT count(epoch_guard.{function}(pair ->> 1, pair ->> 0)),
                pg_current_xact_id()::text::bigint AS transaction, {DATABASE} AS database
            FROM jsonb_array_elements(current_setting('epochd.grants')::jsonb) pair"
        );
        let call = SqlCall::new(&self.schema, "admit the writes", &select);
        call.single_row(call.rows(transaction).await?)
    }
}
