//! Resuming a run's grant for one step, and following the steps beside it to new epochs.
//!
//! Invariant: each resume has a lease of its own, even if this client already renews the session.
//! So a step starts from a fresh keepalive, and its end, its lapse or the loss of its epoch affects
//! no other step.

use std::sync::{Arc, OnceLock, Weak};

use epoch_core::{AttemptNumber, GrantHandle, Holder, Reason, StepNumber, Task};
use epoch_proto::v1;
use tokio::sync::watch;
use tonic::Code;
use uuid::Uuid;

use super::grant::{Grant, identity, malformed_grant};
use super::handle::{Session, SessionOrigin};
use super::refresh;
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::loss::{GrantLoss, Loss};
use crate::session_state::certificate::{self, CurrentCertificate};
use crate::session_state::grant::{GrantOptions, SharedGrant};
use crate::session_state::keepalive_handle::FirstKeepalive;
use crate::session_state::session::{SessionFate, SharedSession};
use crate::session_state::step::SharedStep;
use crate::wire::{self, WireError};

/// One attempt at a step of a run, for [`Client::resume_step`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Step {
    number: StepNumber,
    attempt: Option<AttemptNumber>,
    beside_from: Option<StepNumber>,
    given_up: Vec<StepNumber>,
    holder: Option<Holder>,
    metadata: Option<String>,
}

impl Step {
    /// The step at this position. A later step of the run has a higher position, and each attempt
    /// of a step has the same. Beginning it ends all lower steps, and its own earlier attempts.
    pub fn new(number: StepNumber) -> Self {
        Self {
            number,
            attempt: None,
            beside_from: None,
            given_up: Vec::new(),
            holder: None,
            metadata: None,
        }
    }

    /// Names the attempt, if the engine counts them. A lower attempt that resumes late is then
    /// refused. Without a number, the attempt that resumes last wins.
    pub fn attempt(mut self, attempt: impl Into<Option<AttemptNumber>>) -> Self {
        self.attempt = attempt.into();
        self
    }

    /// Lets the steps from position `first` on run beside this one, under the same epoch.
    pub fn beside_from(mut self, first: impl Into<Option<StepNumber>>) -> Self {
        self.beside_from = first.into();
        self
    }

    /// Ends these steps, although [`beside_from`](Self::beside_from) covers them.
    pub fn given_up(mut self, steps: impl IntoIterator<Item = StepNumber>) -> Self {
        self.given_up = steps.into_iter().collect();
        self
    }

    /// Names the holder of this step and the later ones.
    pub fn holder(mut self, holder: impl Into<Option<Holder>>) -> Self {
        self.holder = holder.into();
        self
    }

    /// Replaces the grant's metadata from this step on, for example with the new holder's address.
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.metadata = Some(metadata.into());
        self
    }

    fn request(&self, handle: &GrantHandle) -> v1::ResumeRequest {
        // The low 52 bits of a version 4 UUID are random. The next bit keeps the id above 0.
        let (_, random) = Uuid::new_v4().as_u64_pair();
        v1::ResumeRequest {
            scope: handle.scope().as_str().to_owned(),
            session_id: handle.session_id().to_string(),
            epoch: handle.epoch().get(),
            request_id: (1 << 52) | (random % (1 << 52)),
            step: self.number.get(),
            attempt: self.attempt.map(u64::from),
            beside_from: self.beside_from.map(u64::from),
            given_up: self.given_up.iter().copied().map(u64::from).collect(),
            holder: self.holder.as_ref().map(ToString::to_string),
            follow: false,
            audience: handle.audience().to_vec(),
            signatures: handle.signatures(),
            metadata: self.metadata.clone(),
        }
    }
}

impl Client {
    /// Resumes a run's grant for one step, with renewal and the loss signal. It never acquires.
    /// The step gets an epoch above that of every attempt that it ends, so **raise the barriers
    /// before it reads**.
    ///
    /// End the step with [`Grant::detach`]. Dropping the grant does the same in the background, and
    /// never releases the scope.
    ///
    /// # Errors
    /// `SESSION_EXPIRED` or `EPOCH_SUPERSEDED` if the grant is lost, or belongs to another
    /// principal. `ATTEMPT_REPLACED` if a later step or a higher attempt has begun. After
    /// [`ErrorKind::Unavailable`], the grant may still be held: try again.
    pub async fn resume_step(&self, handle: &GrantHandle, step: Step) -> Result<Grant, Error> {
        self.sessions().check_not_shut_down()?;
        let resumed = Box::pin(self.begin_step(handle, &step)).await;
        resumed.map_err(|error| explain_resume(handle, error))
    }

    async fn begin_step(&self, handle: &GrantHandle, step: &Step) -> Result<Grant, Error> {
        let id = handle.session_id();
        let clock = &self.transport().options.clock;
        let task = Task::parse(&format!("{}/{}", handle.run_id(), step.number));
        let task = task.map_err(|error| Error::usage(error.to_string()))?;
        let mut lease = self.renew(id).await?;
        let mut request = step.request(handle);
        let granted = granted(self.resume(request.clone()).await?)?;
        // Renew again if the call was slow, as during an election. Otherwise the step would begin
        // with a lease that is about to lapse.
        if lease.left_ms(clock.now_ms()) < lease.ttl_ms() / 2 {
            lease = self.renew(id).await?;
        }

        let claims = certificate::claims(&granted.certificate);
        let origin = SessionOrigin {
            holder: wire::parse(&granted.holder).map_err(malformed_grant)?,
            attempt: None,
            has_holder_key: claims.is_some_and(|claims| claims.confirmation().is_some()),
            is_resumed: true,
        };
        let shared = Arc::new(self.new_lease(id, lease, false));
        shared.set_fate(SessionFate::Resumed);
        let session = Session::new(self.clone(), Arc::clone(&shared), origin);
        let options = grant_options(handle);
        let grant = Grant::from_wire(session.clone(), handle.scope(), &options, granted)?;
        let state = grant.set_step(SharedStep {
            handle: handle.clone(),
            number: step.number,
            attempt: step.attempt,
            task,
            current: watch::Sender::new(grant.shared()),
            lost: shared.lost.child_token(),
            replacement: OnceLock::new(),
        });
        request.follow = true;
        tokio::spawn(follow(self.clone(), shared, Arc::clone(state), request));
        // Send a keepalive on the stream at once, to subscribe to loss notices. Its digest reveals
        // the end of the epoch since the resume.
        let due_ms = clock.now_ms();
        session.start(FirstKeepalive::WithDigest { due_ms }).await?;
        Ok(grant)
    }
}

fn granted(response: v1::ResumeResponse) -> Result<v1::Grant, Error> {
    let missing = || malformed_grant(WireError::OtherGrant);
    response.grant.ok_or_else(missing)
}

fn grant_options(handle: &GrantHandle) -> GrantOptions {
    GrantOptions {
        audience: handle.audience().to_vec(),
        signatures: handle.signatures(),
        ..GrantOptions::default()
    }
}

/// Each time that the step's epoch ends, asks the cluster for the next. Once there is none for this
/// attempt, signals the step's loss.
async fn follow(
    client: Client,
    session: Arc<SharedSession>,
    step: Arc<SharedStep>,
    request: v1::ResumeRequest,
) {
    let _signal_loss = step.lost.clone().drop_guard();
    loop {
        let ended = step.current();
        ended.lost.cancelled().await;
        if ended.own_loss() != Some(GrantLoss::Superseded) {
            return;
        }
        let asking = current_grant(&client, &session, &step, request.clone());
        let next = match session.unless_lost(Box::pin(asking)).await {
            Some(Ok(next)) if next.epoch() > ended.epoch() => Arc::new(next),
            Some(Err(error)) if error.reason() == Some(Reason::AttemptReplaced) => {
                step.replacement.get_or_init(|| error);
                return;
            }
            Some(_) | None => return,
        };
        // No handle is registered, because dropping a resumed grant releases nothing.
        session.registry().insert(&next, Weak::<()>::new());
        refresh::schedule(&session, &next);
        step.current.send_replace(next);
    }
}

async fn current_grant(
    client: &Client,
    session: &SharedSession,
    step: &SharedStep,
    request: v1::ResumeRequest,
) -> Result<SharedGrant, Error> {
    let requested_ms = session.clock.now_ms();
    let granted = granted(client.resume(request).await?)?;
    let id = identity(session.id(), step.handle.scope(), &granted)?;
    let certificate = CurrentCertificate {
        token: granted.certificate.into(),
        requested_ms,
    };
    let options = grant_options(&step.handle);
    Ok(SharedGrant::new(id, &options, certificate, &session.lost))
}

/// Rewords the failure of a resume, so that callers can tell a lost grant from one that they may
/// try again.
fn explain_resume(handle: &GrantHandle, error: Error) -> Error {
    let grant = format!(
        "the grant of {} at epoch {}",
        handle.scope(),
        handle.epoch()
    );
    let lost = |reason| {
        let why = "it expired, was released or replaced, or belongs to another principal";
        Error::refused(reason, format!("{grant} is lost: {why}"))
            .with_next_step("take a new grant, and begin again with the first step")
    };
    match error.kind() {
        ErrorKind::Refused(reason @ (Reason::SessionExpired | Reason::EpochSuperseded)) => {
            lost(reason)
        }
        ErrorKind::Refused(Reason::AttemptReplaced) => {
            error.with_next_step("stop, and leave the work to the later step or attempt")
        }
        // During a rolling upgrade, a node of version 0.2.0 does not have the call.
        ErrorKind::Refused(Reason::Unimplemented | Reason::NotFound)
        | ErrorKind::Protocol(Code::Unimplemented) => {
            Error::node_too_old(format!("{grant} was not resumed"))
        }
        ErrorKind::SessionLost(Loss::Expired) => lost(Reason::SessionExpired),
        // Only this step's lease has lapsed. Another step may be renewing the session.
        ErrorKind::SessionLost(Loss::Lapsed | Loss::Denied) => {
            let message =
                format!("{grant} was not resumed: the keepalive took longer than its TTL");
            Error::unavailable(None, message)
        }
        _ => error,
    }
}
