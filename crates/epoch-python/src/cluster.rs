//! What a client and its leases share: the connection to a cluster, and the keys that its
//! certificates are verified with.

use std::sync::{Arc, Mutex};

use epoch_core::Reason;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::error::ErrorDetail;
use crate::holder::HolderName;
use crate::runtime::Mailbox;
use crate::sync::lock;
use crate::trust::ClientTrust;

#[derive(Debug)]
pub(crate) struct SharedNativeClient {
    pub(crate) client: epoch_client::Client,
    pub(crate) holder: HolderName,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) runtime: Handle,
    pub(crate) trust: Mutex<ClientTrust>,
    /// Cancelling this closes all watches of the client.
    pub(crate) watches: CancellationToken,
}

impl SharedNativeClient {
    /// Fetches and adopts the cluster's chain. Returns the trusted chain as JSON.
    pub(crate) async fn fetch_chain(&self) -> Result<String, ErrorDetail> {
        let (bundles, statements) = self.client.bundles(0).await?;
        let mut trust = lock(&self.trust);
        trust.adopt(&bundles, &statements).map_err(|error| {
            let message = format!("the cluster's trust bundles are refused: {error}");
            ErrorDetail::refused(Reason::CertificateInvalid, message).with(
                "next_step",
                "check that the endpoints and the pin name one cluster; if its root key was \
                 replaced, append the new pin",
            )
        })?;
        Ok(trust.document(None))
    }
}
