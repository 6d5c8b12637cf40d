//! Calls through `epoch-gateway`: what HTTP requests and tool calls have in common.

mod barrier;
mod layer;
mod origin;
mod tool;

use std::time::UNIX_EPOCH;

use epoch_core::{HolderKey, Reason};
use tonic::Code;
use uuid::Uuid;

pub use self::layer::{GatewayLayer, GatewayService};
use crate::error::Error;
use crate::session::Grant;

/// The credentials that one call presents to the gateway.
struct Credentials {
    certificate: String,
    proof: Option<String>,
}

impl Credentials {
    /// Builds the credentials for one call. Fails if the grant is lost, because the gateway would
    /// keep admitting its calls until it sees a higher epoch.
    fn new(grant: &Grant, key: Option<&HolderKey>, method: &str, url: &str) -> Result<Self, Error> {
        if let Some(loss) = grant.loss() {
            return Err(Error::grant_lost(grant.scope(), loss));
        }
        let certificate = grant.certificate().to_string();
        let proof = key.map(|key| {
            let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            key.proof(
                method,
                url,
                &certificate,
                now_s,
                &Uuid::new_v4().to_string(),
            )
        });
        Ok(Self { certificate, proof })
    }
}

/// Converts a gateway's refusal into an error. If the refusal says that the grant has ended, this
/// also marks the grant as lost.
fn refused(grant: &Grant, reason: &str, detail: &str, call: Option<&str>) -> Error {
    let call = call.map(|id| format!(" (call {id})")).unwrap_or_default();
    let message = format!("the gateway answered {reason}{call}: {detail}");
    match Reason::parse(reason) {
        Some(
            reason @ (Reason::EpochSuperseded | Reason::IncarnationVoid | Reason::EpochForked),
        ) => {
            grant.superseded();
            Error::refused(reason, message)
        }
        Some(reason @ (Reason::CallInFlight | Reason::CallInDoubt | Reason::Internal)) => {
            Error::refused(reason, message).with_outcome_unknown(true)
        }
        Some(reason) => Error::refused(reason, message),
        None => not_understood(message),
    }
}

/// What the gateway reports when it returns a stored answer instead of sending the call.
struct Replay<'a> {
    is_failure: bool,
    is_guessed: bool,
    /// For a replayed failure, the gateway's advice on how to send the call again.
    detail: Option<&'a str>,
}

impl Replay<'_> {
    /// Logs a warning if the replay may mean that the job has missed an action. The user would not
    /// notice otherwise, because SDKs hide the gateway's replay markers. The warning has no path,
    /// query or arguments, because those can hold secrets.
    fn warn(&self, grant: &Grant) {
        let scope = grant.scope().as_str();
        if self.is_failure {
            tracing::warn!(
                ?scope,
                detail = ?self.detail.unwrap_or_default(),
                "a call was not sent: the gateway replayed an earlier call's error"
            );
        } else if self.is_guessed {
            tracing::warn!(
                ?scope,
                "a call was not sent: the gateway guessed that it repeats an earlier call, and \
                 replayed that call's answer; if it is a new action, name it with an intent of \
                 your own (Idempotency-Key, or epochd/intent for a tool), on a route without {{digest}}"
            );
        }
    }
}

fn not_understood(message: String) -> Error {
    Error::protocol(Code::Unknown, message)
        .with_outcome_unknown(true)
        .with_next_step("check that the URL leads to an epoch-gateway of this version")
}
