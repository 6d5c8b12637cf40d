//! Refuses a call that is made inside a guarded write's closure and would wait for that same write.
//!
//! PostgreSQL cannot see that deadlock: the outer transaction waits in the client, not for a lock.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use epoch_core::Scope;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::call::SqlCall;
use super::driver::Transaction;
use super::error::GuardError;
use super::schema::Schema;

/// SQL that identifies the database on the server's side, whichever URL or pooler leads there.
pub(super) const DATABASE: &str =
    "concat(current_database(), ' ', extract(epoch FROM pg_postmaster_start_time())::numeric)";

thread_local! {
    /// The writes whose closures this thread is polling now. The list is empty between polls, so a
    /// concurrent write on the same thread is not mistaken for a nested write.
    static ENCLOSING: RefCell<Vec<Arc<LockedFences>>> = const { RefCell::new(Vec::new()) };
}

/// Identifies an open transaction.
#[derive(Debug, Deserialize)]
pub(super) struct TransactionIdentity {
    /// The transaction's `pg_current_xact_id()`.
    pub(super) transaction: u64,
    database: String,
}

/// The scopes that one transaction has admitted, with their certificates.
pub(super) struct LockedFences {
    schema: Schema,
    place: TransactionIdentity,
    grants: Vec<(Scope, String)>,
}

impl LockedFences {
    pub(super) fn new(
        schema: &Schema,
        place: TransactionIdentity,
        grants: &[(&Scope, &str)],
    ) -> Self {
        let owned = |&(scope, certificate): &(&Scope, &str)| (scope.clone(), certificate.into());
        Self {
            schema: schema.clone(),
            place,
            grants: grants.iter().map(owned).collect(),
        }
    }

    /// Runs `business` so that [`refuse_if_nested`] knows of these fences inside it.
    pub(super) fn around<F: Future>(self, business: F) -> Enclosed<F> {
        Enclosed {
            locked: Arc::new(self),
            business: Box::pin(business),
        }
    }

    fn certificate(&self, schema: &Schema, scope: &Scope) -> Option<&str> {
        let (_, certificate) = self.grants.iter().find(|(locked, _)| locked == scope)?;
        (self.schema == *schema).then_some(certificate)
    }
}

pub(super) struct Enclosed<F> {
    locked: Arc<LockedFences>,
    business: Pin<Box<F>>,
}

impl<F: Future> Future for Enclosed<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        ENCLOSING.with_borrow_mut(|enclosing| enclosing.push(Arc::clone(&self.locked)));
        let _leave = Leave;
        self.business.as_mut().poll(context)
    }
}

/// Removes the innermost write from [`ENCLOSING`], also after a panic.
struct Leave;

impl Drop for Leave {
    fn drop(&mut self) {
        ENCLOSING.with_borrow_mut(Vec::pop);
    }
}

/// Refuses a call that would wait for its enclosing write. Call this before `transaction` locks the
/// scope's fence. This function queries the database only if an enclosing write has the same scope.
/// A call with a higher epoch is allowed, because the guard ends the outer transaction after the
/// time in its setting `patience`.
pub(super) async fn refuse_if_nested(
    schema: &Schema,
    transaction: &mut impl Transaction,
    scope: &Scope,
    certificate: Option<&str>,
) -> Result<(), GuardError> {
    let enclosing = ENCLOSING.with_borrow(Vec::clone);
    for outer in enclosing {
        let Some(outer_certificate) = outer.certificate(schema, scope) else {
            continue;
        };
        let select = format!(
            "SELECT WHERE {DATABASE} = $1
                AND pg_current_xact_id_if_assigned()::text IS DISTINCT FROM $2 AND {} <= {}",
            epoch_in("$3"),
            epoch_in("$4"),
        );
        let call = SqlCall::new(schema, "read the certificate of a nested call", &select)
            .text(outer.place.database.as_str())
            .number(Some(outer.place.transaction))
            .text(certificate.and_then(payload))
            .text(payload(outer_certificate));
        if !call.rows::<IgnoredAny>(transaction).await?.is_empty() {
            let scope = scope.clone();
            return Err(GuardError::Nested { scope });
        }
    }
    Ok(())
}

/// Returns the certificate's payload. Unlike the signed certificate, it is safe to appear in the
/// server's log.
fn payload(certificate: &str) -> Option<&str> {
    certificate.split('.').nth(1)
}

/// Returns SQL that extracts the epoch from a [`payload`]. The epoch is not verified, so it is used
/// only to refuse a call.
fn epoch_in(parameter: &str) -> String {
    let base64 =
        format!("translate({parameter}, '-_', '+/') || repeat('=', -length({parameter}) & 3)");
    format!("(convert_from(decode({base64}, 'base64'), 'UTF8')::jsonb #> '{{fence,epoch}}')")
}
