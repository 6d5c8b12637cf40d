//! The checks of a caller's credentials that need no ledger.
//!
//! **Invariant:** only a verified certificate reaches the ledger. The SQLite ledger checks no
//! signature, so a forged epoch would raise the fence and lock the real holder out.

use std::time::Duration;

use epoch_core::{Presented, ProofVerifier, Scope, UsedProof, VerifyError};
use epoch_guard::ledger::Entry;
use epoch_os::clock::unix_ms;

use super::Gate;
use super::action::{Action, Credentials, Target};
use crate::cluster::Cluster;
use crate::refusal::{Refusal, Result};

/// Verifies the certificate, and builds the request to the ledger. The ledger compares the
/// certificate's scope with the one that is chosen here.
pub(super) async fn verify(cluster: &dyn Cluster, action: &Action) -> Result<Entry> {
    let presented = action.credentials.certificate.as_deref();
    let token = epoch_core::trimmed(presented.unwrap_or_default());
    if token.is_empty() {
        return Err(Refusal::uncertified(
            "no certificate came with the request, in Epoch-Certificate or a tool call's _meta",
        ));
    }
    let certificate = cluster.verify(token).await;
    // Check afterwards, because the verification may have fetched the bundles that show it.
    check_pin(cluster)?;
    let certificate = certificate.map_err(|error| unverified(&error))?;
    Ok(Entry {
        scope: match &action.target {
            Target::Exactly(scope) => scope.clone(),
            Target::Under(_) => certificate.scope().clone(),
        },
        token: token.into(),
        certificate,
        confirmed: None,
        call: action.call.clone(),
    })
}

/// Refuses if a new root key has cut the gateway off. It then cannot tell whether a restore has
/// voided the keys that it knows.
pub(super) fn check_pin(cluster: &dyn Cluster) -> Result<()> {
    if !cluster.is_cut_off() {
        return Ok(());
    }
    Err(Refusal::not_forwarded(
        "the cluster has a new root key, and the gateway has no bundle from it: add the new pin from the \
         cluster's operator to the setting pin, and reload the gateway; if it has that pin, or the \
         key was a trial's, check that it reaches the cluster",
    ))
}

/// Builds the refusal for a failed verification. Without a trust bundle the fault is the gateway's,
/// so the caller is told to retry.
pub(super) fn unverified(error: &VerifyError) -> Refusal {
    match error {
        VerifyError::NoBundle | VerifyError::BundleExpired { .. } => Refusal::not_forwarded(
            "the gateway has no valid trust bundle: its pin or endpoints are wrong, or the cluster is down",
        ),
        VerifyError::IncarnationUnknown { .. } => Refusal::not_forwarded(
            "the certificate names a restore of the cluster, of which the gateway has no trust bundle yet",
        ),
        _ => Refusal::new(
            error.reason(),
            format!("the certificate does not verify: {error}"),
        ),
    }
}

/// Checks the scope's prefix and the proof. The ledger refuses a proof that was used before.
pub(super) fn authorize(action: &Action, entry: &mut Entry) -> Result<()> {
    let scope = entry.scope.as_str();
    if let Target::Under(prefix) = &action.target
        && !scope.starts_with(prefix)
    {
        let detail =
            format!("the certificate is for the scope {scope:?}, which is not under {prefix:?}");
        return Err(Refusal::uncertified(detail));
    }
    if action.demands_proof && entry.call.is_some() {
        let used = check_proof(&action.credentials, entry)?;
        if let Some(call) = &mut entry.call {
            call.proof = Some(used);
        }
    }
    Ok(())
}

fn check_proof(credentials: &Credentials, entry: &Entry) -> Result<UsedProof> {
    let missing = "no proof of possession came with the request; give the session a holder's key";
    let Some(proof) = &credentials.proof else {
        return Err(Refusal::uncertified(missing));
    };
    let presented = Presented {
        certificate: &entry.certificate,
        text: &entry.token,
        method: &proof.method,
        url: &proof.url,
    };
    let used = ProofVerifier::default().check(&proof.text, presented, unix_ms());
    used.map_err(|error| match error {
        epoch_core::ProofError::Url { .. } => {
            Refusal::uncertified(format!("{error}, or set the gateway's public_url"))
        }
        _ => Refusal::uncertified(error),
    })
}

impl Gate {
    /// Checks that a reader has a holder's certificate for a scope of this gateway, and returns the
    /// credentials. `demands_proof` returns `None` for any other scope.
    pub(crate) async fn verify_reader(
        &self,
        credentials: Credentials,
        operation: &str,
        demands_proof: impl FnOnce(&Scope) -> Option<bool>,
    ) -> Result<Credentials> {
        let read = Action::barrier(credentials, Duration::ZERO);
        let verified = verify(&*self.cluster, &read).await;
        let checked = verified.as_ref().map_err(Clone::clone).and_then(|entry| {
            let scope = entry.scope.as_str();
            let detail = match demands_proof(&entry.scope) {
                None => format!("the certificate is for {scope:?}, which no route or tool takes"),
                Some(_) if entry.certificate.grant().is_none() => {
                    "the certificate has no holder, so it can only raise a fence".to_owned()
                }
                Some(true) => return check_proof(&read.credentials, entry).map(drop),
                Some(false) => return Ok(()),
            };
            Err(Refusal::uncertified(detail))
        });
        if let Err(refusal) = &checked {
            self.report_refusal(refusal, operation, verified.as_ref().ok())
                .await;
        }
        checked.map(|()| read.credentials)
    }
}
