//! Handles the acquire that an Open request can carry. With it, a new session and its first grant need
//! only one commit.
//!
//! Invariant: if the reply to the Open has no grant, an ordinary acquire with the same request id
//! determines the outcome. The reply therefore needs no field for a refusal.

use std::time::Duration;

use epoch_core::RequestId;
use epoch_proto::v1;
use epochd_machine::commands::{Open, OpenAndAcquire};
use epochd_machine::{Command, GrantTerms, IssuedGrant, Rule, Ttl, Wanted};
use tokio::time::timeout;

use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse;
use crate::rpcs;

/// Signing the certificate may take at most the session's TTL divided by this number.
const SIGNING_PART_OF_TTL: u64 = 4;

/// A parsed [`v1::FirstAcquire`].
pub(super) struct FirstAcquire {
    wanted: Wanted,
    request_id: RequestId,
    terms: GrantTerms,
    first_sent_ms: u64,
    audience: Vec<String>,
    signatures: usize,
    seen: Option<String>,
}

impl Api {
    pub(super) fn parse_first_acquire(&self, request: &v1::FirstAcquire) -> Result<FirstAcquire> {
        parse::audience(&request.audience)?;
        if request.first_sent_ms == 0 {
            let why = "give the time of the first try, in milliseconds since 1970";
            return Err(ApiError::field("first_sent_ms", why));
        }
        Ok(FirstAcquire {
            wanted: parse::wanted(
                &request.scope,
                request.any_of.as_ref(),
                request.seen.is_some(),
            )?,
            request_id: parse::request_id(request.request_id)?,
            terms: parse::terms(request.lock_delay.as_ref(), &request.metadata)?,
            first_sent_ms: request.first_sent_ms,
            audience: request.audience.clone(),
            signatures: self.signer_count(request.signatures)?,
            seen: request.seen.clone(),
        })
    }

    /// Builds the command for an admitted Open, including its acquire if it has one. The state
    /// machine checks the permission for the scope.
    pub(super) async fn open_command(
        &self,
        open: Open,
        first: Option<&FirstAcquire>,
    ) -> Result<Command> {
        let Some(first) = first else {
            return Ok(open.into());
        };
        let (wanted, has_sets) = {
            let state = self.node.state.read();
            (state.refer_to(&first.wanted), state.follows(Rule::SETS))
        };
        if wanted.one().is_none() && !has_sets {
            // The ordinary acquire that follows tells the caller to raise the format.
            return Ok(open.into());
        }
        let target = AccessTarget::from(&first.wanted);
        self.describe_call(open.principal.as_ref(), target);
        self.node.check_signer_reachable()?;
        if let Some(seen) = &first.seen
            && self.is_permitted(rpcs::ACQUIRE, target)
        {
            Box::pin(self.look_for_rollback(first.wanted.first(), seen)).await?;
        }
        let both = OpenAndAcquire {
            open,
            wanted,
            request_id: first.request_id,
            terms: first.terms.clone(),
            first_sent_ms: first.first_sent_ms,
        };
        let both = epochd_consensus::plant!(LateOpenAcquires, both => crate::planted::sent_now(both, &self.node));
        Ok(both.into())
    }

    /// Builds the grant for the reply to an Open. Returns `None` if the grant cannot be handed out
    /// now; the caller then sends an ordinary acquire, which reports the reason.
    pub(super) async fn first_grant_reply(
        &self,
        first: &FirstAcquire,
        grant: &IssuedGrant,
        ttl: Ttl,
    ) -> Option<v1::Grant> {
        if !self.claim(grant) {
            return None;
        }
        let session_id = grant.session.to_string();
        let reply = self.grant_reply(grant, session_id, &first.audience, first.signatures);
        // Limit the wait for peers' signatures, because the caller cannot renew its session until
        // it has this reply.
        let within = Duration::from_millis(ttl.ms() / SIGNING_PART_OF_TTL);
        timeout(within, reply).await.ok()?.ok()
    }
}
