//! A sender that dies between any two steps leaves all of its request or none of it.

use epoch_core::Reason;

use super::bench::{Bench, admitted, refused, replayed, same, superseded, within};
use super::resource::{Answer, Failure, State};

/// More pause points than any request has. Reaching it means that `crash` never returns false.
const STEPS_MAX: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    FirstWrite,
    Takeover,
    Barrier,
    /// A refusal that raises the fence.
    StaleRevision,
}

pub(super) fn at_every_step(bench: &mut Bench<'_>) -> Result<String, Failure> {
    let mut crashes = 0;
    for kind in [
        Kind::FirstWrite,
        Kind::Takeover,
        Kind::Barrier,
        Kind::StaleRevision,
    ] {
        let mut committed = Vec::new();
        while let Some(took_effect) = {
            let step = committed.len();
            crash(bench, kind, step).map_err(within(format!("{kind:?}, crash at step {step}")))?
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

/// Returns whether the request took effect, or `None` if it has no such step.
fn crash(bench: &mut Bench<'_>, kind: Kind, step: usize) -> Result<Option<bool>, Failure> {
    let (scope, old, new) = bench.old_and_new()?;
    let (request, after) = match kind {
        Kind::FirstWrite => (new.append("new"), bench.state(42, 1, &["new"])?),
        Kind::Takeover => (new.append("new"), bench.state(42, 2, &["old", "new"])?),
        Kind::Barrier => (new.barrier(), bench.state(42, 1, &["old"])?),
        Kind::StaleRevision => (
            new.write("new", |write| write.expected_revision = Some(0)),
            bench.state(42, 1, &["old"])?,
        ),
    };
    let before = if kind == Kind::FirstWrite {
        State::default()
    } else {
        bench.append(&old, "old", 1)?;
        bench.state(41, 1, &["old"])?
    };
    if !bench.resource.crash(&request, step)? {
        return Ok(None);
    }
    let found = bench.resource.read(&scope)?;
    let took_effect = found == after;
    if !took_effect && found != before {
        return Err(format!("half a request: {found:?} is not {before:?} or {after:?}").into());
    }
    let answer = match kind {
        Kind::FirstWrite | Kind::Takeover if took_effect => replayed("new", after.revision),
        Kind::FirstWrite | Kind::Takeover => admitted("new", after.revision),
        Kind::Barrier => Answer::Advanced {
            raised: !took_effect,
        },
        Kind::StaleRevision => refused(Reason::RevisionMismatch),
    };
    bench.expect("the retry", &request, &answer)?;
    bench.expect("the late write", &old.append("late"), &superseded(false))?;
    same("the state", &bench.resource.read(&scope)?, &after)?;
    Ok(Some(took_effect))
}
