//! Cases in which the sender of a request crashes between two steps. The request must then have
//! taken effect either completely or not at all.

use epoch_core::Reason;

use super::harness::{SuiteRun, admitted, refused, replayed, same, superseded, within};
use super::resource::{Answer, Failure, State};

/// A limit above any request's number of pause points. Reaching it means that `crash` never returns
/// false.
const STEPS_MAX: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CrashedRequest {
    FirstWrite,
    Takeover,
    Barrier,
    /// A refusal that raises the fence.
    StaleRevision,
}

pub(super) fn at_every_step(suite: &mut SuiteRun<'_>) -> Result<String, Failure> {
    let mut crashes = 0;
    for kind in [
        CrashedRequest::FirstWrite,
        CrashedRequest::Takeover,
        CrashedRequest::Barrier,
        CrashedRequest::StaleRevision,
    ] {
        let mut committed = Vec::new();
        while let Some(took_effect) = {
            let step = committed.len();
            crash(suite, kind, step).map_err(within(format!("{kind:?}, crash at step {step}")))?
        } {
            committed.push(took_effect);
            if committed.len() > STEPS_MAX {
                return Err(format!("{kind:?}: a request has over {STEPS_MAX} steps").into());
            }
        }
        if !(committed.contains(&true) && committed.contains(&false)) {
            let advice = "add pause points on both sides of it";
            return Err(
                format!("{kind:?}: no crash before, or after, the commit; {advice}").into(),
            );
        }
        crashes += committed.len();
    }
    Ok(format!("{crashes} crashes"))
}

/// Returns whether the request took effect, or `None` if the request ended before it reached the
/// given step.
fn crash(
    suite: &mut SuiteRun<'_>,
    kind: CrashedRequest,
    step: usize,
) -> Result<Option<bool>, Failure> {
    let (scope, old, new) = suite.old_and_new()?;
    let (request, after) = match kind {
        CrashedRequest::FirstWrite => (new.append("new"), suite.state(42, 1, &["new"])?),
        CrashedRequest::Takeover => (new.append("new"), suite.state(42, 2, &["old", "new"])?),
        CrashedRequest::Barrier => (new.barrier(), suite.state(42, 1, &["old"])?),
        CrashedRequest::StaleRevision => (
            new.write("new", |write| write.expected_revision = Some(0)),
            suite.state(42, 1, &["old"])?,
        ),
    };
    let before = if kind == CrashedRequest::FirstWrite {
        State::default()
    } else {
        suite.append(&old, "old", 1)?;
        suite.state(41, 1, &["old"])?
    };
    if !suite.resource.crash(&request, step)? {
        return Ok(None);
    }
    let found = suite.resource.read(&scope)?;
    let took_effect = found == after;
    if !took_effect && found != before {
        return Err(format!("half a request: {found:?} is not {before:?} or {after:?}").into());
    }
    let answer = match kind {
        CrashedRequest::FirstWrite | CrashedRequest::Takeover if took_effect => {
            replayed("new", after.revision)
        }
        CrashedRequest::FirstWrite | CrashedRequest::Takeover => admitted("new", after.revision),
        CrashedRequest::Barrier => Answer::Advanced {
            raised: !took_effect,
        },
        CrashedRequest::StaleRevision => refused(Reason::RevisionMismatch),
    };
    suite.expect("the retry", &request, &answer)?;
    suite.expect("the late write", &old.append("late"), &superseded(false))?;
    same("the state", &suite.resource.read(&scope)?, &after)?;
    Ok(Some(took_effect))
}
