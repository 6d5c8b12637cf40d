//! What a client and its leases share: the connection to a cluster, and the keys that its
//! certificates are verified with.

use std::sync::{Arc, Mutex};

use epoch_core::{KeySet, Pin, Reason, SignedBundle, Trust, TrustError, Verifier};
use serde_json::json;
use tokio::runtime::Handle;

use crate::certificate::NativeCertificate;
use crate::error::ErrorDetail;
use crate::holder::HolderName;
use crate::runtime::Mailbox;
use crate::sync::lock;

#[derive(Debug)]
pub(crate) struct SharedNativeClient {
    pub(crate) client: epoch_client::Client,
    pub(crate) holder: HolderName,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) runtime: Handle,
    pub(crate) pin: Option<Pin>,
    /// With the keys of the last chain that was fetched.
    pub(crate) verifier: Mutex<Option<Verifier>>,
}

/// Why the cluster's trust bundles are refused.
#[derive(Debug, thiserror::Error)]
enum ChainError {
    #[error("there are none")]
    Empty,
    #[error(transparent)]
    Untrusted(#[from] TrustError),
}

impl SharedNativeClient {
    pub(crate) fn verify(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<NativeCertificate, ErrorDetail> {
        let verifier = lock(&self.verifier);
        let (message, needs_bundles, reason) = match verifier.as_ref() {
            None => (
                "no key is known".to_owned(),
                true,
                Reason::CertificateInvalid,
            ),
            Some(verifier) => match verifier.verify(token, now_ms) {
                Ok(certificate) => return Ok(NativeCertificate(certificate)),
                Err(error) => (error.to_string(), error.needs_newer_keys(), error.reason()),
            },
        };
        let message = format!("the certificate does not verify: {message}");
        Err(ErrorDetail::refused(reason, message).with("needs_bundles", needs_bundles))
    }

    pub(crate) async fn fetch_chain(&self) -> Result<String, ErrorDetail> {
        let (bundles, statements) = self.client.bundles(0).await?;
        let verifier = self.verifier_of(&bundles).map_err(|error| {
            let message = format!("the cluster's trust bundles are refused: {error}");
            ErrorDetail::refused(Reason::CertificateInvalid, message).with(
                "next_step",
                "check that the endpoints and the pin name one cluster",
            )
        })?;
        *lock(&self.verifier) = Some(verifier);
        let bundles: Vec<_> = bundles.iter().map(SignedBundle::to_text).collect();
        Ok(json!({"bundles": bundles, "statements": statements}).to_string())
    }

    /// Without a pin, the cluster that gave the certificate is trusted for its keys as well. A
    /// SQLite file has no name that an audience could be compared with.
    fn verifier_of(&self, chain: &[SignedBundle]) -> Result<Verifier, ChainError> {
        let verifier = match &self.pin {
            Some(pin) => {
                let mut trust = Trust::new(pin.clone());
                trust.adopt(chain)?;
                Verifier::pinned(trust)
            }
            None => {
                let bundle = chain.last().ok_or(ChainError::Empty)?.bundle();
                let mut keys = KeySet::default();
                for key in bundle.keys() {
                    keys.insert(key.key.clone());
                }
                Verifier::new(bundle.terms().cluster, keys)
            }
        };
        Ok(verifier.with_any_audience())
    }
}
