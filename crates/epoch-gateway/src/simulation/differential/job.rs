//! A job is a list of actions, in several scopes.

use fastrand::Rng;

const SCOPES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Api {
    /// An API that ignores idempotency keys.
    Plain,
    /// An API that keeps its answer for each key, errors too.
    Keyed,
    /// Like `Keyed`, and the route has `idempotent_for`.
    Resent,
    Tool,
}

/// Who gives the action its intent id.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Naming {
    /// The caller names the intent, with a key that no other action has.
    Key,
    /// The route builds the intent id from a value in the request.
    Route,
    /// The caller passes a task's intent id. Actions in different scopes share that id.
    TaskIntent,
    /// The action is the one unnamed write of a step.
    Step,
}

/// What an upstream does with a request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Behaviour {
    Succeeds,
    /// An HTTP status, a JSON-RPC error, or 0 for `isError`.
    Fails {
        code: i32,
        has_acted: bool,
    },
    /// The connection is reset.
    IsLost {
        has_acted: bool,
    },
}

/// Upstreams give these errors only before they act.
pub(super) const BEFORE_ACTING: [i32; 4] = [404, 422, 429, -32042];

impl Behaviour {
    /// An error that an upstream can give before or after it has acted.
    fn unclear_error(rng: &mut Rng, api: Api) -> Self {
        let codes: &[i32] = match api {
            Api::Tool => &[0, -32600, -32602, -32603],
            // A route with `idempotent_for` reads a 409 as "the key is in use".
            Api::Resent => &[400, 402],
            Api::Plain | Api::Keyed => &[400, 402, 409],
        };
        Self::Fails {
            code: codes[rng.usize(..codes.len())],
            has_acted: rng.bool(),
        }
    }

    fn error(rng: &mut Rng, api: Api) -> Self {
        if rng.usize(..3) > 0 {
            return Self::unclear_error(rng, api);
        }
        Self::Fails {
            code: BEFORE_ACTING[if api == Api::Tool { 3 } else { rng.usize(..3) }],
            has_acted: false,
        }
    }

    /// Draws a random behaviour for a request without a mistake.
    pub(super) fn draw(rng: &mut Rng, api: Api) -> Self {
        match rng.usize(..12) {
            0 => Self::IsLost {
                has_acted: rng.bool(),
            },
            1..4 => Self::error(rng, api),
            _ => Self::Succeeds,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Action {
    pub(super) scope: usize,
    /// The action's position among its scope's actions.
    pub(super) step: usize,
    pub(super) api: Api,
    pub(super) naming: Naming,
    /// The request's value. Values recur.
    pub(super) value: usize,
    /// If the worker's first version of the request has a mistake, this is how the upstream always
    /// answers that version. Otherwise it is `None`.
    pub(super) mistake: Option<Behaviour>,
    /// Whether the worker goes on without correcting the mistake.
    pub(super) is_given_up: bool,
}

impl Action {
    /// Whether the action can get stuck: it uses the caller's own idempotency key, and its API
    /// keeps returning an error that it has stored for that key.
    pub(super) fn can_be_stuck(self) -> bool {
        self.naming == Naming::Key && matches!(self.api, Api::Keyed | Api::Resent)
    }
}

pub(super) fn draw(rng: &mut Rng) -> Vec<Action> {
    use Naming::{Key, Route, Step, TaskIntent};
    let mut job: Vec<Action> = Vec::new();
    for _ in 0..rng.usize(8..24) {
        let mut action = match job.last() {
            // Repeat actions often: equal actions, in one scope or in several, must not be
            // taken for retries.
            Some(last) if rng.bool() => *last,
            _ => Action {
                scope: 0,
                step: 0,
                api: [Api::Plain, Api::Keyed, Api::Resent, Api::Tool][rng.usize(..4)],
                naming: [Key, Route, TaskIntent, Step][rng.usize(..4)],
                value: rng.usize(..2),
                mistake: None,
                is_given_up: false,
            },
        };
        action.scope = rng.usize(..SCOPES);
        action.is_given_up = rng.usize(..8) == 0;
        action.mistake = match action.is_given_up {
            true => Some(Behaviour::unclear_error(rng, action.api)),
            false => (rng.usize(..4) == 0).then(|| Behaviour::error(rng, action.api)),
        };
        action.step = job
            .iter()
            .filter(|other| other.scope == action.scope)
            .count();
        job.push(action);
    }
    job
}
