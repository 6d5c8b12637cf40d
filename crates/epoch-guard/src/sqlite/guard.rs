//! The SQLite guard: it decides, raises the fence, writes and records in one transaction.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{
    Advance, CachedVerifier, Certificate, ClusterId, Fence, ProposedWrite, Receipt, Refusal, Scope,
    Verdict, decide, decide_advance,
};
#[cfg(feature = "planted-bugs")]
use epoch_lab::planted::Bug;
use rusqlite::{Connection, Transaction};

use super::error::{GuardError, WriteError};
use super::refusals::{self, AuditedRequest};
use super::request::{Admitted, Presented, Write};
use super::settings::SqliteSettings;
use super::{business, cluster, fence, intents, protect, schema, sweep};
use crate::sqlite_format::RefusalRecord;

/// Guards writes to SQLite databases. One guard serves any number of databases that have its
/// tables.
#[derive(Debug)]
pub struct SqliteGuard {
    verifier: Arc<CachedVerifier>,
    settings: SqliteSettings,
}

impl SqliteGuard {
    /// Creates a guard that uses a shared verifier. Bundles that the verifier adopts later apply to
    /// the guard at once. The verifier also sets how many nodes must sign
    /// ([`with_signatures`](epoch_core::Verifier::with_signatures)), and caches verified
    /// certificates.
    #[must_use]
    pub fn new(verifier: Arc<CachedVerifier>, settings: SqliteSettings) -> Self {
        Self { verifier, settings }
    }

    /// Creates the guard's tables, whose names begin with `epoch_`. Idempotent.
    ///
    /// # Errors
    /// The database is locked or has tables of a later version, or SQLite fails.
    pub fn install(connection: &Connection) -> Result<(), GuardError> {
        schema::install(connection)
    }

    /// Makes `table` refuse every insert, update and delete outside of an admitted
    /// [`write`](Self::write), on any connection and from any program.
    ///
    /// This catches mistakes, such as a forgotten script or an unguarded code path. It does not
    /// stop an attacker: anyone who can write the file can drop the triggers. It also ignores
    /// scopes: a write admitted for one scope may change any protected table.
    ///
    /// A migration that rebuilds the table loses the triggers. Then every guarded write fails,
    /// until you call this again.
    ///
    /// # Errors
    /// There is no such ordinary table, the guard's tables are not installed, the database is
    /// locked, or SQLite fails.
    pub fn protect(connection: &Connection, table: &str) -> Result<(), GuardError> {
        protect::protect(connection, table)
    }

    /// Returns the tables that have the name of a protected table, and lack its triggers. While
    /// there is one, every guarded write fails.
    ///
    /// # Errors
    /// The tables are not installed, the database is locked, or SQLite fails.
    pub fn unprotected(connection: &Connection) -> Result<Vec<String>, GuardError> {
        protect::unprotected(connection)
    }

    /// Returns the cluster that the file belongs to, or `None` if the file names none yet.
    ///
    /// # Errors
    /// The tables are not installed or damaged, the database is locked, or SQLite fails.
    pub fn cluster(connection: &Connection) -> Result<Option<ClusterId>, GuardError> {
        cluster::named(connection)
    }

    /// Gives the file to `cluster`, and so shuts out the workers of any other. The fences stay.
    ///
    /// A new file needs no such call: it belongs to the cluster of its first certificate.
    ///
    /// # Errors
    /// The tables are not installed, the database is locked, or SQLite fails.
    pub fn set_cluster(connection: &Connection, cluster: ClusterId) -> Result<(), GuardError> {
        cluster::set(connection, cluster)
    }

    /// The shared verifier.
    #[must_use]
    pub fn verifier(&self) -> &Arc<CachedVerifier> {
        &self.verifier
    }

    /// Runs `business` if the certificate, the intent and the expected revision allow it. Fence,
    /// intent, revision and the business write commit together or not at all.
    ///
    /// `business` gets the open transaction, which it must not end. It returns the outcome, which a
    /// retry of the same intent gets too. If it fails, everything is rolled back, the raised fence
    /// included.
    ///
    /// # Errors
    /// A refusal, the business write's own error, a locked database, or a failure of SQLite. A
    /// refusal is recorded, and a certificate above the fence raises it anyway.
    pub fn write<E: Error + 'static>(
        &self,
        connection: &mut Connection,
        write: &Write<'_>,
        business: impl FnOnce(&Transaction<'_>) -> Result<Vec<u8>, E>,
    ) -> Result<Admitted, WriteError<E>> {
        let request = AuditedRequest {
            operation: "write",
            scope: write.scope,
            intent: write.intent.map(|intent| &intent.id),
            now_ms: write.now_ms,
        };
        self.verify_and_run(connection, &request, write.certificate, |certificate| {
            self.try_write(connection, write, certificate, business)
        })
    }

    /// Verifies the certificate, and runs `operation` with it. If the verification or `operation`
    /// results in a refusal, this records the refusal.
    ///
    /// `operation` returns a refusal as `Ok(Err(_))`, after it has ended its transaction.
    fn verify_and_run<T, E: From<GuardError>>(
        &self,
        connection: &Connection,
        request: &AuditedRequest<'_>,
        presented: Presented<'_>,
        operation: impl FnOnce(&Certificate) -> Result<Result<T, Refusal>, E>,
    ) -> Result<T, E> {
        let timeout = Duration::from_millis(self.settings.busy_timeout_ms.into());
        let configured = connection.busy_timeout(timeout);
        configured.map_err(GuardError::at("set the busy timeout"))?;
        let refuse = |certificate: Option<&Certificate>, refusal: Refusal| {
            // A failure to record the refusal must not hide it.
            let max = self.settings.refusals_max;
            let recorded =
                refusals::record(connection, request, certificate, &refusal, max).is_ok();
            E::from(GuardError::Refused { refusal, recorded })
        };
        let certificate = match presented {
            Presented::Nothing => return Err(refuse(None, Refusal::NoCertificate)),
            Presented::Verified(certificate) => certificate,
            Presented::Token(token) => {
                let verified = self.verifier.verify(token, request.now_ms);
                &*verified.map_err(|error| refuse(None, error.into()))?
            }
        };
        operation(certificate)?.map_err(|refusal| refuse(Some(certificate), refusal))
    }

    fn begin<'a>(&self, connection: &'a Connection) -> Result<Transaction<'a>, GuardError> {
        let transaction = schema::begin_checked(connection)?;
        intents::demand_age(&transaction, self.settings.intent_age_ms_max)?;
        Ok(transaction)
    }

    /// Decides and writes in one transaction.
    fn try_write<E: Error + 'static>(
        &self,
        connection: &Connection,
        write: &Write<'_>,
        certificate: &Certificate,
        business: impl FnOnce(&Transaction<'_>) -> Result<Vec<u8>, E>,
    ) -> Result<Result<Admitted, Refusal>, WriteError<E>> {
        let scope = write.scope;
        #[cfg(feature = "planted-bugs")]
        let early = Bug::FenceOutsideTransaction
            .is_planted()
            .then(|| fence::read(connection, scope));
        let transaction = self.begin(connection)?;
        if let Some(refusal) = cluster::first_refusal(&transaction, scope, certificate)? {
            return Ok(Err(refusal));
        }
        let row = fence::read(&transaction, scope)?;
        #[cfg(feature = "planted-bugs")]
        let row = early.unwrap_or(Ok(row))?;
        intents::expire_early(&transaction, write, self.settings.intent_age_ms_max)?;
        let recorded = match write.intent {
            Some(intent) => intents::read(&transaction, scope, &intent.id, write.now_ms)?,
            None => None,
        };
        let revision = row.as_ref().map_or(0, |row| row.revision);
        let decision = decide(&ProposedWrite {
            scope,
            fence: row.as_ref().map(|row| &row.fence),
            certificate,
            intent: write.intent,
            recorded: recorded.as_ref(),
            expected_revision: write.expected_revision,
            revision,
        });
        #[cfg(feature = "planted-bugs")]
        let decision = match row.is_some() && Bug::FenceNotRaised.is_planted() {
            true => epoch_core::Decision {
                raise: None,
                ..decision
            },
            false => decision,
        };
        if let Some(fence) = &decision.raise {
            fence::raise(&transaction, scope, fence, write.now_ms)?;
        }
        let changed = decision.raise.is_some() || decision.verdict == Verdict::Admit;
        let result = match decision.verdict {
            Verdict::Admit => {
                let admitted = Admitted {
                    outcome: self.business(&transaction, scope, business)?,
                    // SQLite counts to 2^63, which takes 292,000 years at a million writes a second.
                    revision: revision.saturating_add(1),
                    replayed: false,
                };
                if let Some(intent) = write.intent {
                    intents::record(&transaction, write, intent, certificate.epoch(), &admitted)?;
                }
                intents::expire_excess(&transaction, scope, self.settings.intents_per_scope_max)?;
                fence::set_revision(&transaction, scope, admitted.revision)?;
                Ok(admitted)
            }
            Verdict::Replay(record) => Ok(Admitted {
                outcome: record.outcome.clone(),
                revision: record.revision,
                replayed: true,
            }),
            Verdict::Refuse(refusal) => Err(refusal),
        };
        // Commit even for a replay or a refusal, if the request has raised the fence.
        if changed {
            sweep::run(&transaction, write.now_ms)?;
            schema::commit(transaction)?;
        }
        Ok(result)
    }

    /// Runs the business write, and checks the length of its outcome.
    fn business<E: Error + 'static>(
        &self,
        transaction: &Transaction<'_>,
        scope: &Scope,
        business: impl FnOnce(&Transaction<'_>) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<u8>, WriteError<E>> {
        let outcome = business::run(transaction, scope, business)?;
        let len = outcome.len();
        let max = self.settings.outcome_bytes_max;
        if len > max {
            return Err(GuardError::OutcomeTooLarge { len, max }.into());
        }
        Ok(outcome)
    }

    /// Performs a barrier, which raises the scope's fence to the certificate without a write, and
    /// so shuts out earlier holders. A certificate without a holder is accepted too. The receipt
    /// names the database's path as its resource.
    ///
    /// # Errors
    /// A refusal, which is recorded, a locked database, or a failure of SQLite.
    pub fn advance<'a>(
        &self,
        connection: &mut Connection,
        scope: &Scope,
        certificate: impl Into<Presented<'a>>,
        now_ms: u64,
    ) -> Result<Receipt, GuardError> {
        let request = AuditedRequest {
            operation: "barrier",
            scope,
            intent: None,
            now_ms,
        };
        self.verify_and_run(connection, &request, certificate.into(), |certificate| {
            let transaction = self.begin(connection)?;
            if let Some(refusal) = cluster::first_refusal(&transaction, scope, certificate)? {
                return Ok(Err(refusal));
            }
            let current = fence::read(&transaction, scope)?.map(|row| row.fence);
            let raised = match decide_advance(scope, current.as_ref(), certificate) {
                Advance::Raise(fence) => {
                    fence::raise(&transaction, scope, &fence, now_ms)?;
                    sweep::run(&transaction, now_ms)?;
                    schema::commit(transaction)?;
                    true
                }
                Advance::Unchanged => false,
                Advance::Refuse(refusal) => return Ok(Err(refusal)),
            };
            Ok(Ok(Receipt {
                resource: connection.path().unwrap_or_default().to_owned(),
                scope: scope.clone(),
                incarnation: certificate.incarnation(),
                epoch: certificate.epoch(),
                raised,
            }))
        })
    }

    /// Returns the scope's fence. Returns `None` if the scope has not seen a certificate yet, or
    /// has been forgotten.
    ///
    /// # Errors
    /// The tables are not installed or damaged, the database is locked, or SQLite fails.
    pub fn fence(connection: &Connection, scope: &Scope) -> Result<Option<Fence>, GuardError> {
        schema::check(connection)?;
        Ok(fence::read(connection, scope)?.map(|row| row.fence))
    }

    /// Returns the scope's revision, which is the number of admitted writes. Read it in the same
    /// transaction as the content that a write will be based on.
    ///
    /// # Errors
    /// The tables are not installed or damaged, the database is locked, or SQLite fails.
    pub fn revision(connection: &Connection, scope: &Scope) -> Result<u64, GuardError> {
        schema::check(connection)?;
        Ok(fence::read(connection, scope)?.map_or(0, |row| row.revision))
    }

    /// Returns up to `limit` of the latest refusals, the newest first.
    ///
    /// # Errors
    /// The tables are not installed, the database is locked, or SQLite fails.
    #[doc(hidden)]
    pub fn refusals(connection: &Connection, limit: u64) -> Result<Vec<RefusalRecord>, GuardError> {
        schema::check(connection)?;
        refusals::latest(connection, limit)
    }
}
