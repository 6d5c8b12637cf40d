//! The gate's interface to the cluster. The simulation replaces the cluster with a stand-in.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use epoch_client::v1::{GetRequest, WhoAmIRequest};
use epoch_client::{Client, TrustFollower, TrustSettings};
use epoch_core::{Certificate, Epoch, Pins, Reason, Scope, SignedBundle, VerifyError};
use epoch_os::clock::unix_ms;
use futures::future::BoxFuture;

use crate::settings::{Settings, WrongSettings, ledger_place};

pub(crate) trait Cluster: Send + Sync {
    /// Checks the signatures, the audience and the validity of a certificate. A valid certificate
    /// can still belong to a replaced holder: the ledger decides that.
    fn verify<'a>(&'a self, token: &'a str)
    -> BoxFuture<'a, Result<Arc<Certificate>, VerifyError>>;

    /// Returns the reason why no certificate can be verified at present, if there is one.
    fn missing_trust(&self) -> Option<VerifyError>;

    /// Whether the cluster signs under a root key that no pin names.
    fn is_cut_off(&self) -> bool;

    /// Continues under other pins of the same cluster.
    fn repin(&self, pins: Pins) -> BoxFuture<'_, Result<()>>;

    /// Whether the scope is still held under this epoch. The read is linearizable.
    fn is_held<'a>(&'a self, scope: &'a Scope, epoch: Epoch) -> BoxFuture<'a, Result<bool>>;

    /// The chain of trust bundles, and the operators' statements.
    fn bundles(&self) -> BoxFuture<'_, Result<(Vec<SignedBundle>, Vec<String>)>>;
}

pub(crate) struct RemoteCluster {
    pub(crate) client: Client,
    trust: TrustFollower,
}

impl RemoteCluster {
    /// Checks the settings at once, and returns a future that connects.
    pub(crate) fn prepare(settings: &Settings) -> Result<impl Future<Output = Result<Self>>> {
        let pins = settings.pins().context(WrongSettings)?;
        let client = settings.cluster().context(WrongSettings)?;
        let trust = TrustSettings {
            audience: settings.audience.clone(),
            signatures: settings.signatures.map_or(1, usize::from),
            file: ledger_place::trust_file(settings, &pins),
            // Refetch the trust bundles after a short time. A gateway may start before its cluster
            // does, and should begin to serve soon after the cluster is up.
            refetch_after: Duration::from_secs(2),
            ..TrustSettings::default()
        };
        Ok(async move {
            tokio::spawn(warn_if_unknown(client.clone()));
            let trust = TrustFollower::start(client.clone(), pins, trust).await?;
            Ok(Self { client, trust })
        })
    }
}

impl Cluster for RemoteCluster {
    fn verify<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Certificate>, VerifyError>> {
        Box::pin(self.trust.verify(token, unix_ms()))
    }

    fn missing_trust(&self) -> Option<VerifyError> {
        // An empty token is enough, because the verifier checks its bundle before it looks at the
        // token. The inner verifier never waits for a fetch.
        let error = self.trust.verifier().verifier().verify("", unix_ms()).err();
        error.filter(VerifyError::needs_newer_keys)
    }

    fn is_cut_off(&self) -> bool {
        self.trust.is_cut_off()
    }

    fn repin(&self, pins: Pins) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            let repinned = self.trust.repin(pins).await;
            repinned.map_err(|_other| anyhow!("changing pin to another cluster's takes a restart"))
        })
    }

    fn is_held<'a>(&'a self, scope: &'a Scope, epoch: Epoch) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let request = GetRequest {
                scope: scope.as_str().to_owned(),
                queue_limit: 1,
            };
            let state = Box::pin(self.client.get(request)).await?;
            Ok(state.held && state.epoch == Some(epoch.get()))
        })
    }

    fn bundles(&self) -> BoxFuture<'_, Result<(Vec<SignedBundle>, Vec<String>)>> {
        Box::pin(async { Ok(Box::pin(self.client.bundles(0)).await?) })
    }
}

/// Logs an error if the cluster rejects the gateway's credential. Otherwise the first sign would be
/// refused writes after the next restart.
async fn warn_if_unknown(client: Client) {
    // This call needs no permission, so the cluster logs no denial for a gateway that it knows.
    let answer = Box::pin(client.who_am_i(WhoAmIRequest {})).await;
    if answer.is_err_and(|error| error.reason() == Some(Reason::Unauthenticated)) {
        tracing::error!(
            "the cluster does not know this gateway, so grants from before its start cannot write; \
             give --token-file, with `read` on the scopes"
        );
    }
}
