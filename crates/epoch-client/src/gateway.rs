//! Calls through `epoch-gateway`: what HTTP requests and tool calls have in common.

mod barrier;
mod calls;
mod layer;
mod origin;
mod tool;

use std::time::UNIX_EPOCH;

use epoch_core::{HolderKey, IntentId, Reason};
use tonic::Code;
use uuid::Uuid;

pub(crate) use self::calls::GatewayCalls;
pub use self::layer::{GatewayLayer, GatewayService};
use crate::error::Error;
use crate::session::Grant;

/// The credentials that one call presents to the gateway.
struct Credentials {
    certificate: String,
    proof: Option<String>,
    /// The intent id that all attempts of the grant's step or task share.
    task_intent: Option<IntentId>,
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
        let intent = grant.task().map(|task| task.intent("")).transpose();
        Ok(Self {
            certificate,
            proof,
            task_intent: intent.map_err(|error| Error::usage(error.to_string()))?,
        })
    }
}

/// Converts a gateway's refusal into an error.
fn refused(reason: &str, detail: &str, call: Option<&str>) -> Error {
    let call = call.map(|id| format!(" (call {id})")).unwrap_or_default();
    let message = format!("the gateway answered {reason}{call}: {detail}");
    match Reason::parse(reason) {
        Some(reason @ (Reason::CallInFlight | Reason::CallInDoubt | Reason::Internal)) => {
            Error::refused(reason, message).with_outcome_unknown(true)
        }
        Some(reason) => Error::refused(reason, message),
        None => not_understood(message),
    }
}

/// Whether a gateway's refusal says that the call's epoch has ended.
fn is_superseded(refusal: &Error) -> bool {
    matches!(
        refusal.reason(),
        Some(Reason::EpochSuperseded | Reason::IncarnationVoid | Reason::EpochForked)
    )
}

/// Logs that the gateway has replayed a failure. The user would not notice otherwise, because SDKs
/// hide the gateway's replay markers. The warning has no path, query or arguments, because those
/// can hold secrets.
fn warn_of_failure(grant: &Grant, detail: &str) {
    tracing::warn!(
        scope = ?grant.scope().as_str(),
        ?detail,
        "a call was not sent: the gateway replayed an earlier call's error"
    );
}

fn not_understood(message: String) -> Error {
    Error::protocol(Code::Unknown, message)
        .with_outcome_unknown(true)
        .with_next_step("check that the URL leads to an epoch-gateway of this version")
}
