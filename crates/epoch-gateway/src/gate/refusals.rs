//! Reports refusals to the operator: in a metric, in the log and in the ledger.
//!
//! No decision depends on these records, so a failure to write one is only logged.

use epoch_core::{Reason, error_chain};
use epoch_guard::ledger::{Entry, RefusalRecord};
use epoch_os::clock::unix_ms;
use metrics::counter;

use super::Gate;
use crate::refusal::Refusal;

impl Gate {
    /// Counts, logs and records a refusal. `entry` is given only if the certificate has been
    /// verified.
    pub(crate) async fn report_refusal(
        &self,
        refusal: &Refusal,
        operation: &str,
        entry: Option<&Entry>,
    ) {
        let reason = refusal.reason.as_str();
        let detail = &refusal.detail;
        let scope = entry.map_or("", |entry| entry.scope.as_str());
        counter!("epoch_gateway_refusals_total", "reason" => reason).increment(1);
        tracing::info!(reason, operation, scope, detail, "refused");
        // Do not record this refusal: it reports an outage, often of the ledger itself, and is not
        // a decision about the caller.
        if refusal.reason == Reason::NotForwarded {
            return;
        }
        let certificate = entry.map(|entry| &entry.certificate);
        let grant = certificate.and_then(|certificate| certificate.grant());
        let call = entry.and_then(|entry| entry.call.as_ref());
        let intent = call.and_then(|call| call.intent.as_ref());
        let record = RefusalRecord {
            at_ms: unix_ms(),
            operation: operation.to_owned(),
            scope: scope.to_owned(),
            reason: reason.to_owned(),
            message: detail.clone(),
            holder: grant.map(|grant| grant.holder.as_str().to_owned()),
            incarnation: certificate.map(|certificate| certificate.incarnation().to_string()),
            epoch: certificate.map(|certificate| certificate.epoch().get()),
            intent: intent.map(|intent| intent.as_str().to_owned()),
        };
        if let Err(error) = self.ledger.record_refusal(record).await {
            let error = error_chain(&error);
            tracing::warn!("the refusal is not recorded: {error}");
        }
    }
}
