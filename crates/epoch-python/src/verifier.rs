//! The verifier of a resource that keeps its own fences. It wraps [`TrustFollower`].

use std::path::PathBuf;
use std::sync::Arc;

use epoch_client::{TrustFileError, TrustFollower, TrustSettings};
use epoch_core::{
    AUDIENCE_BYTES_MAX, Certificate, ClaimsError, Reason, Refusal, Scope, SignedBundle,
    VerifyError, trimmed,
};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle};

use crate::certificate::NativeCertificate;
use crate::client::ConnectArguments;
use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::runtime::{Mailbox, NativeRuntime, Ticket};

/// A follower that becomes ready when its first fetch has ended.
type Starting = Shared<BoxFuture<'static, Result<TrustFollower, Arc<TrustFileError>>>>;

/// The attributes of `epochd._arguments.VerifierSettings`.
#[derive(FromPyObject)]
pub(crate) struct VerifierArguments {
    cluster: ConnectArguments,
    audience: Option<String>,
    signatures: usize,
    trust_file: Option<PathBuf>,
}

impl VerifierArguments {
    /// Reads the trust file, and spawns the fetches on `runtime`.
    fn start(self, runtime: &Handle) -> Result<Starting, ErrorDetail> {
        let _in_runtime = runtime.enter();
        let pins = self.cluster.pins()?.ok_or_else(|| {
            ErrorDetail::usage(
                "a verifier needs the cluster's pin, which `epochctl key pin` prints; give it as \
                 pin= or in EPOCH_PIN",
            )
        })?;
        if let Some(audience) = &self.audience
            && !(1..=AUDIENCE_BYTES_MAX).contains(&audience.len())
        {
            let len = audience.len();
            return Err(ErrorDetail::usage(ClaimsError::AudienceLength { len }));
        }
        let settings = TrustSettings {
            audience: self.audience,
            signatures: self.signatures,
            file: self.trust_file,
            ..TrustSettings::default()
        };
        let start = TrustFollower::start(self.cluster.connect()?, pins, settings);
        let starting = start.map(|result| result.map_err(Arc::new));
        let starting = starting.boxed().shared();
        // The first poll reads the trust file, so only that poll can fail.
        match starting.clone().now_or_never() {
            Some(Err(error)) => Err(ErrorDetail::usage(error)),
            Some(Ok(_)) | None => Ok(starting),
        }
    }
}

/// Checks a verifier's settings, without starting a thread or opening a connection.
#[pyfunction]
pub(crate) fn check_verifier(settings: VerifierArguments) -> PyResult<()> {
    // Nothing drives this runtime, so the spawned fetch never runs.
    let idle = Builder::new_current_thread().enable_time().build()?;
    drop(settings.start(idle.handle())?);
    Ok(())
}

#[pyclass(frozen, module = "epochd._native", name = "Verifier")]
#[derive(Debug)]
pub(crate) struct NativeVerifier(PerProcess<Following>);

#[derive(Debug)]
struct Following {
    follower: Starting,
    mailbox: Arc<Mailbox>,
    runtime: Handle,
}

impl Following {
    /// Returns the follower, or `None` during its first fetch.
    fn started(&self) -> Option<TrustFollower> {
        self.follower.clone().now_or_never()?.ok()
    }
}

#[pymethods]
impl NativeVerifier {
    #[new]
    fn new(runtime: &NativeRuntime, settings: VerifierArguments) -> Result<Self, ErrorDetail> {
        let running = runtime.0.get()?;
        let runtime = running.runtime.handle().clone();
        Ok(Self(PerProcess::new(Following {
            follower: settings.start(&runtime)?,
            mailbox: Arc::clone(&running.mailbox),
            runtime,
        })))
    }

    /// Verifies a certificate for `scope`, without waiting. Returns `None` if the verdict depends on
    /// a fetch that has not ended.
    fn verify(
        &self,
        token: &str,
        scope: &str,
        now_ms: u64,
    ) -> Result<Option<NativeCertificate>, ErrorDetail> {
        // A scope is usually built from a request, so an invalid one is the caller's fault.
        let scope =
            Scope::parse(scope).map_err(|error| ErrorDetail::usage(error).of_kind("refused"))?;
        let token = trimmed(token);
        if token.is_empty() {
            return Err(ErrorDetail::from(&Refusal::NoCertificate));
        }
        let Some(follower) = self.0.get()?.started() else {
            return Ok(None);
        };
        let Some(verified) = follower.verify(token, now_ms).now_or_never() else {
            return Ok(None);
        };
        if follower.is_cut_off() {
            return Err(untrusting(
                "the cluster has a new root key, and the resource has no bundle from it: add the \
                 new pin to the verifier's pin, and restart the resource; if it has that pin, or \
                 the key was a trial's, check that it reaches the cluster",
            ));
        }
        let certificate = NativeCertificate(Certificate::clone(&*verified.map_err(unverified)?));
        if *certificate.0.scope() != scope {
            return Err(certificate.refused(&Refusal::ScopeDiffers {
                resource: scope,
                certificate: certificate.0.scope().clone(),
            }));
        }
        Ok(Some(certificate))
    }

    /// Answers the ticket when the fetch that `verify` needs for `token` has ended.
    fn await_fetch(&self, token: String, now_ms: u64, ticket: Ticket) -> Result<(), ErrorDetail> {
        let following = self.0.get()?;
        let starting = following.follower.clone();
        let mailbox = Arc::clone(&following.mailbox);
        following.runtime.spawn(async move {
            if let Ok(follower) = starting.await {
                // Python calls `verify` again for the verdict, with the time after the wait.
                drop(follower.verify(trimmed(&token), now_ms).await);
            }
            mailbox.post(ticket, Ok(String::new()));
        });
        Ok(())
    }

    /// Adopts a chain as if a node had sent it, and returns whether it was new. The golden vectors
    /// need this, because no cluster serves their bundles.
    fn adopt(&self, bundles: Vec<String>) -> Result<bool, ErrorDetail> {
        let chain = bundles.iter().map(|text| SignedBundle::parse(text));
        let chain: Result<Vec<_>, _> = chain.collect();
        let chain = chain.map_err(ErrorDetail::usage)?;
        let adopted = self.started()?.verifier().adopt(&chain);
        adopted.map_err(ErrorDetail::usage)
    }

    /// Like [`adopt`](Self::adopt), for an operator's statement.
    fn adopt_statement(&self, text: &str, now_ms: u64) -> Result<bool, ErrorDetail> {
        let adopted = self.started()?.verifier().adopt_statement(text, now_ms);
        adopted.map_err(ErrorDetail::usage)
    }
}

impl NativeVerifier {
    fn started(&self) -> Result<TrustFollower, ErrorDetail> {
        let follower = self.0.get()?.started();
        follower.ok_or_else(|| ErrorDetail::usage("the first fetch still runs"))
    }
}

fn unverified(error: VerifyError) -> ErrorDetail {
    match error {
        VerifyError::NoBundle | VerifyError::BundleExpired { .. } => untrusting(
            "the resource has no valid trust bundle: its pin or endpoints are wrong, or the \
             cluster is down",
        ),
        VerifyError::IncarnationUnknown { .. } => untrusting(
            "the certificate names a restore of the cluster, of which the resource has no bundle \
             yet",
        ),
        _ => ErrorDetail::from(&Refusal::Certificate(error)),
    }
}

/// Builds the refusal of a verifier that cannot judge a certificate. The fault is the resource's,
/// so the caller is told to retry.
fn untrusting(cause: &str) -> ErrorDetail {
    let message = format!("{cause}; {}", Reason::NotForwarded.next_step());
    ErrorDetail::refused(Reason::NotForwarded, message).of_kind("no bundle")
}
