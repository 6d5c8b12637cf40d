//! The native client as Python calls it: its settings and its methods.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use epoch_client::{ATTEMPT_TIMEOUT_DEFAULT, Endpoint, Options, Tls, Token};
use epoch_core::{Epoch, Holder, Pins, error_chain, trimmed};
use futures::FutureExt as _;
use pyo3::prelude::*;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::acquire::{GrantArguments, LeaseRequest};
use crate::certificate::NativeCertificate;
use crate::cluster::SharedNativeClient;
use crate::error::ErrorDetail;
use crate::holder::HolderName;
use crate::lease::{NativeLease, Tickets};
use crate::per_process::PerProcess;
use crate::runtime::{NativeRuntime, Ticket};
use crate::steps::StepArguments;
use crate::sync::lock;
use crate::trust::ClientTrust;
use crate::{attempt, lease, steps};

/// The mark of the trusted chain, and the reason if a newer chain was refused.
type FollowedChain = (Option<u64>, Option<String>);

/// The attributes of `epochd._arguments.Settings` that are needed here.
#[derive(FromPyObject)]
pub(crate) struct ConnectArguments {
    endpoints: Vec<String>,
    holder: String,
    deadline: f64,
    token: Option<String>,
    token_file: Option<PathBuf>,
    ca: Option<PemFile>,
    identity: Option<(PemFile, PemFile)>,
    pin: Option<String>,
}

/// The attributes of `epochd._arguments.PemFile`.
#[derive(FromPyObject)]
struct PemFile {
    path: PathBuf,
    content: Vec<u8>,
}

impl ConnectArguments {
    /// Makes a client, which connects when it is first used. Call this within a runtime.
    pub(crate) fn connect(&self) -> Result<epoch_client::Client, ErrorDetail> {
        let endpoints = self.endpoints.iter().map(|text| text.parse());
        let endpoints: Result<Vec<Endpoint>, _> = endpoints.collect();
        let endpoints = endpoints.map_err(ErrorDetail::usage)?;
        Ok(epoch_client::Client::connect(endpoints, self.options()?)?)
    }

    pub(crate) fn pins(&self) -> Result<Option<Pins>, ErrorDetail> {
        let pins = self.pin.as_deref().map(str::parse).transpose();
        pins.map_err(ErrorDetail::usage)
    }

    fn holder(&self, default: &str) -> Result<HolderName, ErrorDetail> {
        let is_default = self.holder.is_empty();
        let name = Holder::parse(if is_default { default } else { &self.holder });
        let name = name.map_err(ErrorDetail::usage)?;
        let logs_in = self.token.is_some() || self.token_file.is_some() || self.identity.is_some();
        Ok(HolderName::new(name, is_default && logs_in))
    }

    fn options(&self) -> Result<Options, ErrorDetail> {
        let deadline = duration(self.deadline)?;
        let ca = self.ca.as_ref();
        let identity = self.identity.as_ref();
        let contents = identity.map(|(cert, key)| (&*cert.content, &*key.content));
        let paths = identity.map(|(cert, key)| (&*cert.path, &*key.path));
        let tls = (ca.is_some() || identity.is_some())
            .then(|| Tls::new(ca.map(|ca| &*ca.content), contents))
            .transpose()
            .map_err(|error| ErrorDetail::usage(format!("{error}; check ca, cert and key")))?
            .map(|tls| tls.renewed_from(ca.map(|ca| &*ca.path), paths));
        let token = match (&self.token, &self.token_file) {
            (Some(text), _) => Some(trimmed(text).parse().map_err(ErrorDetail::usage)?),
            (None, Some(path)) => Some(Token::from_file(path).map_err(|error| {
                let name = epoch_core::path_unless_secret(path);
                ErrorDetail::usage(format!("token_file {name:?}: {}", error_chain(&error)))
            })?),
            (None, None) => None,
        };
        Ok(Options {
            deadline,
            attempt_timeout: ATTEMPT_TIMEOUT_DEFAULT.min(deadline),
            tls,
            token,
            ..Options::default()
        })
    }
}

pub(crate) fn duration(seconds: f64) -> Result<Duration, ErrorDetail> {
    Duration::try_from_secs_f64(seconds).map_err(ErrorDetail::usage)
}

#[pyclass(frozen, module = "epochd._native", name = "Client")]
#[derive(Debug)]
pub(crate) struct NativeClient(pub(crate) PerProcess<Arc<SharedNativeClient>>);

#[pymethods]
impl NativeClient {
    #[new]
    fn new(
        runtime: &NativeRuntime,
        settings: ConnectArguments,
        default_holder: &str,
    ) -> Result<Self, ErrorDetail> {
        let running = runtime.0.get()?;
        let _in_runtime = running.runtime.enter();
        Ok(Self(PerProcess::new(Arc::new(SharedNativeClient {
            client: settings.connect()?,
            holder: settings.holder(default_holder)?,
            mailbox: Arc::clone(&running.mailbox),
            runtime: running.runtime.handle().clone(),
            trust: Mutex::new(ClientTrust::new(settings.pins()?)),
            watches: CancellationToken::new(),
        }))))
    }

    /// Starts acquiring a grant for each lease, all or none, and answers each of the tickets exactly
    /// once. Each lease comes with its scope.
    fn hold(
        &self,
        leases: Vec<(Py<NativeLease>, String, Tickets)>,
        arguments: GrantArguments,
    ) -> Result<(), ErrorDetail> {
        let scopes: Vec<_> = leases.iter().map(|(_, scope, _)| scope.as_str()).collect();
        let request = LeaseRequest::parse(arguments, &scopes)?;
        let leases = leases
            .iter()
            .map(|(lease, _, tickets)| (lease.get(), *tickets));
        lease::acquire(Arc::clone(self.0.get()?), request, leases)
    }

    fn close_watches(&self) -> Result<(), ErrorDetail> {
        self.0.get()?.watches.cancel();
        Ok(())
    }

    /// Releases a detached grant. The ticket's answer is empty if its session did not exist.
    fn release(&self, handle: &str, ticket: Ticket) -> Result<(), ErrorDetail> {
        let handle = steps::parse(handle)?;
        let shared = Arc::clone(self.0.get()?);
        self.0.get()?.runtime.spawn(async move {
            let released = shared.client.release_grant(&handle).await;
            let text = released.map(|was_held| if was_held { "released" } else { "" }.to_owned());
            shared.mailbox.post(ticket, text.map_err(ErrorDetail::from));
        });
        Ok(())
    }

    /// Sends one keepalive for a detached grant. The ticket's answer is empty if the grant has ended.
    fn renew(&self, handle: &str, ticket: Ticket) -> Result<(), ErrorDetail> {
        let handle = steps::parse(handle)?;
        let shared = Arc::clone(self.0.get()?);
        self.0.get()?.runtime.spawn(async move {
            let renewed = steps::renew(&shared.client, &handle).await;
            let text = renewed.map(|is_live| if is_live { "renewed" } else { "" }.to_owned());
            shared.mailbox.post(ticket, text);
        });
        Ok(())
    }

    /// Starts resuming a grant for one step, and answers the tickets as `hold` does.
    fn resume(
        &self,
        lease: &NativeLease,
        handle: &str,
        step: StepArguments,
        tickets: Tickets,
    ) -> Result<(), ErrorDetail> {
        let client = Arc::clone(self.0.get()?);
        lease.resume(client, steps::parse(handle)?, step.parse()?, tickets)
    }

    /// Answers the ticket once the lease has an epoch above `refused`, which a guard has refused.
    /// Fails it if the grant is lost.
    fn follow(&self, lease: &NativeLease, refused: u64, ticket: Ticket) -> Result<(), ErrorDetail> {
        let refused = Epoch::new(refused).map_err(ErrorDetail::usage)?;
        let shared = Arc::clone(self.0.get()?);
        let grant = lease.grant()?.clone();
        self.0.get()?.runtime.spawn(async move {
            let _told_by_check = grant.follow(refused).await;
            let followed = lease::check(&grant).map(|()| String::new());
            shared.mailbox.post(ticket, followed);
        });
        Ok(())
    }

    /// Answers the ticket once all sessions that are now closing in the background have finished
    /// closing.
    fn finish_closes(&self, ticket: Ticket) -> Result<(), ErrorDetail> {
        let shared = Arc::clone(self.0.get()?);
        self.0.get()?.runtime.spawn(async move {
            let text = shared.client.finish_closes().await.map(|()| String::new());
            shared.mailbox.post(ticket, text.map_err(ErrorDetail::from));
        });
        Ok(())
    }

    /// Answers the ticket with the task's highest attempt if that is above `attempt`, and otherwise
    /// with an empty text.
    fn replaced_by(&self, task: &str, attempt: i128, ticket: Ticket) -> Result<(), ErrorDetail> {
        let attempt = attempt::parse(task, attempt)?;
        let shared = Arc::clone(self.0.get()?);
        self.0.get()?.runtime.spawn(async move {
            let higher = shared.client.replaced_by(&attempt).await;
            let text = higher.map(|by| by.map(|number| number.to_string()).unwrap_or_default());
            shared.mailbox.post(ticket, text.map_err(ErrorDetail::from));
        });
        Ok(())
    }

    /// Answers the ticket with the chain of trust bundles, as `epochctl key bundle` prints it.
    fn fetch_chain(&self, ticket: Ticket) -> Result<(), ErrorDetail> {
        let shared = Arc::clone(self.0.get()?);
        self.0.get()?.runtime.spawn(async move {
            shared.mailbox.post(ticket, shared.fetch_chain().await);
        });
        Ok(())
    }

    /// Adopts the client's cached chain, and refreshes that in the background. Returns `None` if
    /// the chain is stale, and the caller should wait for `await_chain`. Otherwise returns the mark
    /// of the trusted chain, and the reason if a new chain was refused.
    fn follow_chain(&self) -> Result<Option<FollowedChain>, ErrorDetail> {
        let shared = self.0.get()?;
        let _in_runtime = shared.runtime.enter();
        Ok(shared.client.trust_chain().now_or_never().map(|chain| {
            let mut trust = lock(&shared.trust);
            let refusal = trust.follow(&chain).err().map(|error| error.to_string());
            (trust.mark(), refusal)
        }))
    }

    /// Answers the ticket when the cached chain is fresh, or after at most a second.
    fn await_chain(&self, ticket: Ticket) -> Result<(), ErrorDetail> {
        let shared = Arc::clone(self.0.get()?);
        self.0.get()?.runtime.spawn(async move {
            shared.client.trust_chain().await;
            shared.mailbox.post(ticket, Ok(String::new()));
        });
        Ok(())
    }

    /// Returns the trusted chain as JSON, with at most its `limit` newest bundles.
    fn trusted_chain(&self, limit: Option<usize>) -> Result<String, ErrorDetail> {
        Ok(lock(&self.0.get()?.trust).document(limit))
    }

    /// Answers the ticket with a fresh certificate, which the lease keeps.
    fn certify(&self, lease: &NativeLease, ticket: Ticket) -> Result<(), ErrorDetail> {
        let shared = Arc::clone(self.0.get()?);
        let grant = lease.grant()?.clone();
        self.0.get()?.runtime.spawn(async move {
            let fresh = grant.certify().await.map(|fresh| fresh.to_string());
            shared
                .mailbox
                .post(ticket, fresh.map_err(ErrorDetail::from));
        });
        Ok(())
    }

    /// Answers the ticket with a certificate for a guard's challenge, which the lease does not
    /// keep.
    fn answer(
        &self,
        lease: &NativeLease,
        challenge: String,
        ticket: Ticket,
    ) -> Result<(), ErrorDetail> {
        let shared = Arc::clone(self.0.get()?);
        let grant = lease.grant()?.clone();
        self.0.get()?.runtime.spawn(async move {
            let answer = grant.answer(&challenge).await.map_err(ErrorDetail::from);
            shared.mailbox.post(ticket, answer);
        });
        Ok(())
    }

    /// Verifies a certificate. The error has `needs_bundles` set if a fresh chain may help.
    fn verify(&self, token: &str, now_ms: u64) -> Result<NativeCertificate, ErrorDetail> {
        lock(&self.0.get()?.trust).verify(token, now_ms)
    }
}

impl NativeClient {
    /// Answers the ticket with the result of `call`.
    pub(crate) fn answer_with_json(
        &self,
        ticket: Ticket,
        call: impl Future<Output = Result<Value, ErrorDetail>> + Send + 'static,
    ) -> Result<(), ErrorDetail> {
        let shared = self.0.get()?;
        let mailbox = Arc::clone(&shared.mailbox);
        shared.runtime.spawn(async move {
            mailbox.post(ticket, call.await.map(|answer| answer.to_string()));
        });
        Ok(())
    }
}
