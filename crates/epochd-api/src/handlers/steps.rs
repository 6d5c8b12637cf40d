//! Resuming a run's grant for one of its steps.

use epoch_core::{AttemptNumber, GrantHandle, Holder, Reason, StepNumber};
use epoch_proto::v1;
use epochd_consensus::plant;
use epochd_machine::commands::{GivenUp, Resume};
use epochd_machine::{Metadata, Outcome};

use super::formats::Feature;
use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::parse::{self, InField as _};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Begins a step's attempt. With `follow`, only reads the grant of an attempt that has begun.
    pub(crate) async fn resume(&self, request: v1::ResumeRequest) -> Result<v1::ResumeResponse> {
        let resume = parse_resume(&request)?;
        parse::audience(&request.audience)?;
        let signatures = self.signer_count(request.signatures)?;
        let target = AccessTarget::Scope(&resume.scope);
        self.require(Feature::STEPS, rpcs::RESUME, target).await?;
        forward_unless_leader!(self, request);
        self.admit_in(&resume.session, rpcs::RESUME, target)?;
        self.node.check_signer_reachable()?;
        let grant = if request.follow {
            self.confirm_read(rpcs::RESUME, target).await?;
            self.node.state.read().running_step(&resume)?
        } else {
            let resumed = self.propose(resume.clone()).await;
            // If the holder's name was denied, say how to name it. Checking that first would tell
            // another principal's session from one that does not exist.
            if let (Err(error), Some(holder)) = (&resumed, &resume.holder)
                && error.reason == Reason::PermissionDenied
            {
                self.readmit(rpcs::RESUME, AccessTarget::Holder(holder))?;
            }
            match resumed? {
                Outcome::Resumed { grant, .. } | Outcome::Granted { grant, .. } => grant,
                other => return Err(unexpected(&other)),
            }
        };
        let reply = self.grant_reply(&grant, request.session_id, &request.audience, signatures);
        let run = GrantHandle::new(resume.session, resume.scope, resume.first_epoch, vec![], 0);
        Ok(v1::ResumeResponse {
            grant: Some(reply.await?),
            run_id: run.run_id(),
        })
    }
}

fn parse_resume(request: &v1::ResumeRequest) -> Result<Resume> {
    let scope = parse::scope(&request.scope)?;
    let session = parse::session_id(&request.session_id)?;
    let first_epoch = parse::epoch(request.epoch)?;
    let request_id = parse::request_id(request.request_id)?;
    let step = StepNumber::new(request.step).in_field("step")?;
    let attempt = request.attempt.map(AttemptNumber::new).transpose();
    let beside_from = request.beside_from.map_or(Ok(step), StepNumber::new);
    let beside_from = beside_from.in_field("beside_from")?;
    if beside_from > step {
        let why = format!("it is {beside_from}, above the step's own position {step}");
        return Err(ApiError::field("beside_from", why));
    }
    if request.given_up.contains(&step.get()) {
        let why = format!("it names the step's own position {step}");
        return Err(ApiError::field("given_up", why));
    }
    let given_up = request.given_up.iter().copied().map(StepNumber::new);
    let given_up = given_up
        .collect::<std::result::Result<_, _>>()
        .in_field("given_up")?;
    let holder = request.holder.as_deref().map(Holder::parse).transpose();
    let metadata = request.metadata.as_deref().map(Metadata::new).transpose();
    Ok(Resume {
        scope,
        session,
        first_epoch,
        request_id,
        step,
        attempt: attempt.in_field("attempt")?,
        beside_from: plant!(StepsShareEpoch, beside_from => StepNumber::FIRST),
        given_up: GivenUp::new(given_up).in_field("given_up")?,
        holder: holder.in_field("holder")?,
        metadata: metadata.in_field("metadata")?,
    })
}
