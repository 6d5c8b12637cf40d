//! The guard's calls besides writes: barriers, bundles, and reading fences and refusals.

use epoch_core::{Epoch, Incarnation, Receipt, Scope, SignedBundle};
use serde::{Deserialize, Serialize};

use super::call::{self, SqlCall};
use super::driver::{Connection, Isolation, Transaction};
use super::error::GuardError;
use super::guard::PostgresGuard;
use super::nesting::refuse_if_nested;

/// A scope's fence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FenceRecord {
    /// The highest incarnation seen.
    pub incarnation: Incarnation,
    /// The highest epoch seen in that incarnation.
    pub epoch: Epoch,
    /// The holder of the fence's epoch. `None` after a holderless barrier.
    pub holder: Option<String>,
    /// How many writes were admitted in the scope.
    pub revision: u64,
    /// When the fence was last raised, in milliseconds since 1970.
    pub raised_at_ms: u64,
}

/// One refusal, as a writer reported it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RefusalRecord {
    /// The refusal's sequence number.
    pub number: u64,
    /// When the refusal was recorded, in milliseconds since 1970, by the database's clock.
    pub at_ms: u64,
    /// `write` or `barrier`.
    pub operation: String,
    /// The resource's scope, if the refusal had one.
    pub scope: Option<String>,
    /// The name of the stable reason, such as `EPOCH_SUPERSEDED`.
    pub reason: String,
    /// A message for people.
    pub message: String,
    /// The certificate's holder, if it verified.
    pub holder: Option<String>,
    /// The certificate's incarnation, if it verified.
    pub incarnation: Option<String>,
    /// The certificate's epoch, if it verified.
    pub epoch: Option<u64>,
    /// The intent id of a write.
    pub intent: Option<String>,
    /// The database role that reported the refusal.
    pub reported_by: String,
}

#[derive(Deserialize)]
struct AdvanceRow {
    raised: bool,
    incarnation: Incarnation,
    epoch: Epoch,
    database: String,
}

#[derive(Deserialize)]
struct FlagRow {
    flag: bool,
}

impl PostgresGuard {
    /// Performs a barrier, which raises the scope's fence to the certificate without a write. It
    /// waits for any write in progress, and also accepts a certificate without a holder. The
    /// receipt names the database as its resource.
    ///
    /// # Errors
    /// A refusal, which is recorded, or a failure of PostgreSQL.
    pub async fn advance(
        &self,
        connection: &mut impl Connection,
        scope: &Scope,
        certificate: &str,
    ) -> Result<Receipt, GuardError> {
        let mut transaction = call::begin(connection, Isolation::ReadCommitted).await?;
        let advanced = self.raise(&mut transaction, scope, certificate).await;
        match call::end(transaction, advanced).await {
            Ok(advanced) => Ok(Receipt {
                resource: advanced.database,
                scope: scope.clone(),
                incarnation: advanced.incarnation,
                epoch: advanced.epoch,
                raised: advanced.raised,
            }),
            Err(error) => Err(self
                .record_if_refused(connection, error, Some(certificate))
                .await),
        }
    }

    async fn raise(
        &self,
        transaction: &mut impl Transaction,
        scope: &Scope,
        certificate: &str,
    ) -> Result<AdvanceRow, GuardError> {
        refuse_if_nested(&self.schema, transaction, scope, Some(certificate)).await?;
        let select = "SELECT *, current_database() AS database FROM epoch_guard.advance($1, $2)";
        let call = SqlCall::new(&self.schema, "raise the fence", select)
            .text(certificate)
            .text(scope.as_str());
        call.single_row(call.rows(transaction).await?)
    }

    /// Whether the guard lacks the certificate's key or a current bundle. If so, fetch the
    /// cluster's chain and [import](Self::import_bundles) it before the write.
    ///
    /// # Errors
    /// The guard is not installed, or PostgreSQL fails.
    pub async fn needs_bundles(
        &self,
        connection: &mut impl Connection,
        certificate: &str,
    ) -> Result<bool, GuardError> {
        let select = "SELECT epoch_guard.needs_bundles($1) AS flag";
        let call = SqlCall::new(&self.schema, "look up the key", select).text(certificate);
        Ok(call.row::<FlagRow>(connection).await?.flag)
    }

    /// Imports a chain of bundles, the oldest first, and the operator's statements. The database
    /// verifies them back to its pin. Returns whether anything was new.
    ///
    /// # Errors
    /// The chain does not verify or is behind the guard's, or PostgreSQL fails.
    pub async fn import_bundles(
        &self,
        connection: &mut impl Connection,
        bundles: &[SignedBundle],
        statements: &[String],
    ) -> Result<bool, GuardError> {
        let call = self.import_call(bundles, statements);
        Ok(call.row::<FlagRow>(connection).await?.flag)
    }

    pub(super) fn import_call(&self, bundles: &[SignedBundle], statements: &[String]) -> SqlCall {
        let bundles: Vec<_> = bundles.iter().map(SignedBundle::to_text).collect();
        let chain = serde_json::json!({ "bundles": bundles, "statements": statements }).to_string();
        let select = "SELECT epoch_guard.import_bundles($1::jsonb) AS flag";
        SqlCall::new(&self.schema, "import the bundles", select).text(chain.as_str())
    }

    /// Returns the scope's fence and revision, or `None` if the scope has not seen a certificate
    /// yet. To base a change on a revision, read the revision before the content.
    ///
    /// # Errors
    /// The guard is not installed, or PostgreSQL fails.
    pub async fn fence(
        &self,
        connection: &mut impl Connection,
        scope: &Scope,
    ) -> Result<Option<FenceRecord>, GuardError> {
        let select = "SELECT *, (extract(epoch FROM raised_at) * 1000)::bigint AS raised_at_ms
            FROM epoch_guard.fences WHERE scope = $1";
        let call = SqlCall::new(&self.schema, "read the fence", select).text(scope.as_str());
        Ok(call.run(connection).await?.pop())
    }

    /// Returns up to `limit` of the latest refusals, the newest first, either for one scope or for
    /// all scopes.
    ///
    /// # Errors
    /// The guard is not installed, or PostgreSQL fails.
    #[doc(hidden)]
    pub async fn refusals(
        &self,
        connection: &mut impl Connection,
        scope: Option<&Scope>,
        limit: u64,
    ) -> Result<Vec<RefusalRecord>, GuardError> {
        let select = "SELECT *, (extract(epoch FROM at) * 1000)::bigint AS at_ms
            FROM epoch_guard.refusals WHERE $1 IS NULL OR scope = $1
            ORDER BY number DESC LIMIT $2::bigint";
        let call = SqlCall::new(&self.schema, "read the refusals", select)
            .text(scope.map(Scope::as_str))
            .number(Some(limit));
        call.run(connection).await
    }
}
