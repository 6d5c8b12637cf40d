//! Checks that the tenants' calls are linearizable in the order of the log.
//!
//! The model runs each write when the first node applies it. A call's answer must equal the model's
//! answer at some step while the call was in flight: from the last step before the call to the last
//! step before its answer.

use std::collections::BTreeSet;
use std::sync::Arc;

use epoch_core::{OpenId, Reason, SessionId};
use epochd_machine::{Batch, Command, SessionKey, StateEvent, WantedRef};

use crate::constants::DRIFT;
use crate::model::{Choice, CommitPoint, Model};
use crate::operations::{
    Answer, Event, Operation, PREFIX, Read, TENANT_MARK, Value, Wanted, Write, name,
    tenant_of_token,
};
use crate::{Millis, sets};

pub(crate) type Outcome = Result<Answer, Reason>;

/// The model after one write.
#[derive(Debug)]
struct Step {
    index: u64,
    at: Millis,
    /// `None` for the first step, and for a restore.
    write: Option<(Write, Outcome)>,
    /// Whether one of the leader's timers made this write, rather than a call.
    is_timer: bool,
    events: Vec<Event>,
    model: Arc<Model>,
}

#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) operation: Operation,
    /// A tenant's token. `None` for the operator.
    pub(crate) token: Option<String>,
    pub(crate) sent: Millis,
    /// The model's last step at the time when the call was sent.
    pub(crate) from: usize,
    /// The model's last step at the time of the answer, and the answer itself. `None` while the
    /// outcome is unknown.
    pub(crate) answered: Option<(usize, Outcome)>,
}

/// One watch of all the tenants' scopes. It may be resumed over several calls.
#[derive(Debug, Clone)]
pub(crate) struct Watch {
    pub(crate) token: String,
    /// The model's last step before the watch's first call, and its last step before the first
    /// reply.
    pub(crate) begun: (usize, usize),
    pub(crate) events: Vec<Event>,
    /// The watch claims to have delivered the events of all entries before this index.
    pub(crate) reached: u64,
}

#[derive(Debug)]
pub(crate) struct Ledger {
    steps: Vec<Step>,
    model: Model,
    pub(crate) calls: Vec<Call>,
    pub(crate) watches: Vec<Watch>,
}

impl Default for Ledger {
    fn default() -> Self {
        let mut ledger = Self {
            steps: Vec::new(),
            model: Model::default(),
            calls: Vec::new(),
            watches: Vec::new(),
        };
        ledger.push(0, 0, None, false);
        ledger
    }
}

impl Ledger {
    pub(crate) fn last_step(&self) -> usize {
        self.steps.len() - 1
    }

    fn push(&mut self, index: u64, at: Millis, write: Option<(Write, Outcome)>, is_timer: bool) {
        let events = std::mem::take(&mut self.model.events);
        let model = Arc::new(self.model.clone());
        self.steps.push(Step {
            index,
            at,
            write,
            is_timer,
            events,
            model,
        });
    }

    /// Runs a committed batch that is not void. `events` are what a node has made of it.
    pub(crate) fn apply(
        &mut self,
        index: u64,
        batch: Batch,
        events: &[StateEvent],
        at: Millis,
    ) -> Result<(), String> {
        let wall_ms = batch.wall_ms;
        self.model.advance(wall_ms);
        self.model.choices = events.iter().filter_map(choice).collect();
        for (command, offset) in batch.commands.into_iter().zip(0..) {
            let is_unclaimed = matches!(&command, Command::Release(release) if release.unclaimed);
            let unchanged = self
                .may_be_void(&command, events)
                .then(|| self.model.clone());
            let Some(write) = Write::of(command, &self.model) else {
                continue;
            };
            if let Write::EndDelay(scope, epoch) = &write
                && self.model.is_delayed_at(scope, *epoch, at + DRIFT)
            {
                return Err(format!("the lock delay of {scope} ends early"));
            }
            let outcome = self.model.write(
                &write,
                CommitPoint {
                    index,
                    offset,
                    wall_ms,
                    at,
                },
            );
            if let Some(unchanged) = unchanged.filter(|_| outcome.is_ok()) {
                self.model = unchanged;
                continue;
            }
            let is_timer = matches!(
                write,
                Write::Expire(_) | Write::EndWait(..) | Write::EndDelay(..)
            );
            self.push(index, at, Some((write, outcome)), is_timer || is_unclaimed);
        }
        Ok(())
    }

    /// Whether this is a new acquire that names a stored set, and has had no effect. The nodes may
    /// have forgotten that set. The leader then proposes the acquire again, with the set's names.
    fn may_be_void(&self, command: &Command, events: &[StateEvent]) -> bool {
        let Command::Acquire(acquire) = command else {
            return false;
        };
        let id = acquire.request_id;
        let is_effect = |event: &StateEvent| match event {
            StateEvent::WaitBegun {
                session,
                request_id,
                ..
            } => (*session, *request_id) == ((&acquire.session).into(), id),
            _ => choice(event).is_some_and(|choice| {
                (choice.session, choice.request) == (acquire.session, id.get())
            }),
        };
        matches!(acquire.wanted, WantedRef::StoredSet(_))
            && self.model.is_unused(acquire.session, id.get())
            && !events.iter().any(is_effect)
    }

    /// Resets the model to the backup of the state at `index`, as a restore does.
    pub(crate) fn restore(&mut self, index: u64, at: Millis) {
        let backed_up = self.steps.iter().rfind(|step| step.index <= index).unwrap();
        self.model = Model::clone(&backed_up.model);
        self.model.restore();
        self.push(u64::MAX, at, None, false);
    }

    /// Checks every answer, write and watch against the model. `ttl` is the TTL of the tenants'
    /// sessions.
    pub(crate) fn check(&self, ttl: Millis) -> Result<(), String> {
        for call in &self.calls {
            if let Some((until, outcome)) = &call.answered
                && !(call.from..=*until).any(|step| self.explains(step, call, outcome))
            {
                let steps = self.steps[call.from..=*until].iter();
                let writes: Vec<_> = steps.map(|step| (step.at, &step.write)).collect();
                let read = self.steps[*until].model.read(&call.operation);
                return Err(format!(
                    "this answer is not linearizable: {call:?}. Last before it, and meanwhile: \
                     {writes:?}. The model would now answer {read:?}"
                ));
            }
        }
        (1..self.steps.len()).try_for_each(|step| self.check_cause(step, ttl))?;
        let wrong = self.watches.iter().find(|watch| !self.is_whole(watch));
        wrong.map_or(Ok(()), |wrong| {
            Err(format!("this watch differs from the model: {wrong:?}"))
        })
    }

    fn explains(&self, at: usize, call: &Call, outcome: &Outcome) -> bool {
        let Step { write, model, .. } = &self.steps[at];
        if let (Some((write, expected)), Operation::Write(asked)) = (write, &call.operation)
            && at > call.from
            && write == asked
            && (expected == outcome || is_too_old_to_replay(model, write, expected, outcome))
        {
            return true;
        }
        // After a restore, a revoke may name an epoch from the lost cluster that the restored
        // cluster has not reached yet.
        if let (
            Operation::Write(Write::Revoke(_, scope, Some(epoch))),
            Err(Reason::InvalidArgument),
        ) = (&call.operation, outcome)
        {
            return *epoch > model.last_epoch(scope);
        }
        let read = || model.read(&call.operation);
        match refusal(model, call) {
            // A wait that has already ended may report why it ended, instead of
            // `PERMISSION_DENIED`.
            Some(Err(Reason::PermissionDenied)) if matches!(read(), Some(Err(why)) if *outcome == Err(why)) =>
            {
                matches!(call.operation, Operation::Write(_))
            }
            Some(refusal) => refusal == *outcome,
            // Only the leader knows about a stall. The model does not, so it still accepts the
            // call.
            None if *outcome == Err(Reason::SessionStalled) => {
                read().is_some_and(|answer| answer.is_ok())
            }
            None => read().as_ref() == Some(outcome),
        }
    }

    /// Returns the send times of the calls that renewed a session.
    fn renewals(&self, id: SessionId) -> impl Iterator<Item = Millis> {
        let renews = move |call: &&Call| match (&call.operation, &call.answered) {
            (Operation::Read(Read::KeepAlive(renewed)), Some((_, Ok(_)))) => *renewed == id,
            (_, Some((_, Ok(Answer::Opened(opened))))) => *opened == id,
            _ => false,
        };
        self.calls.iter().filter(renews).map(|call| call.sent)
    }

    /// Checks that the write of a step comes from a timer, or from a call that was allowed to make
    /// it. Also checks that no session expires early.
    fn check_cause(&self, at: usize, ttl: Millis) -> Result<(), String> {
        let step = &self.steps[at];
        let before = &self.steps[at - 1].model;
        let write = match &step.write {
            Some((Write::Expire(id), _)) => {
                return match self.renewals(*id).find(|sent| sent + ttl > step.at + DRIFT) {
                    Some(sent) => Err(format!("P6 no early loss: {id} was renewed at {sent} ms")),
                    None => Ok(()),
                };
            }
            Some((write, _)) if !step.is_timer => write,
            _ => return Ok(()),
        };
        let calls = self.calls.iter().filter(|call| {
            matches!(&call.operation, Operation::Write(asked) if asked == write)
                && call.from < at
                && call
                    .token
                    .as_ref()
                    .is_none_or(|token| before.has_token(token))
                && !is_foreign(before, call)
        });
        match calls.count() {
            0 => Err(format!("no caller may make {write:?}, at {} ms", step.at)),
            _ => Ok(()),
        }
    }

    /// Whether a watch has received exactly the model's events since the watch began, with none
    /// missing, and no event from after its token was removed.
    fn is_whole(&self, watch: &Watch) -> bool {
        (watch.begun.0..=watch.begun.1).any(|start| {
            let steps = self.steps[start + 1..].iter();
            let steps = steps.take_while(|step| step.write.is_some());
            let mut events =
                steps.flat_map(|step| step.events.iter().map(move |event| (step, event)));
            let is_next = |seen| {
                let next = events.next();
                next.is_some_and(|(step, event)| {
                    event == seen && step.model.has_token(&watch.token)
                })
            };
            watch.events.iter().all(is_next)
                && events
                    .next()
                    .is_none_or(|(step, _)| step.index >= watch.reached)
        })
    }

    /// Returns labels for what happened in this run: each kind of call with each kind of answer
    /// that it got, and what the timers did.
    pub(crate) fn reached(&self) -> BTreeSet<String> {
        let answers = self.calls.iter().filter_map(|call| {
            let asked = match &call.operation {
                Operation::Read(read) => format!("read {}", name(read)),
                Operation::Write(Write::Acquire {
                    wanted: Wanted::Any(_),
                    ..
                }) => "Acquire of a set".to_owned(),
                Operation::Write(write) => name(write),
            };
            let (_, outcome) = call.answered.as_ref()?;
            Some(format!(
                "{asked}: {}",
                outcome.as_ref().map_or_else(name, name)
            ))
        });
        let timers = self.steps.iter().filter(|step| step.is_timer);
        let timers =
            timers.filter_map(|step| Some(format!("timer {}", name(&step.write.as_ref()?.0))));
        let events = self.watches.iter().flat_map(|watch| &watch.events);
        let events = events.map(|event| format!("event {}", event.kind));
        answers.chain(timers).chain(events).collect()
    }
}

fn choice(event: &StateEvent) -> Option<Choice> {
    match event {
        StateEvent::Grant(event) if event.scope.as_str().starts_with(PREFIX) => Some(Choice {
            session: event.who.as_ref()?.1,
            request: event.request_id?.get(),
            scope: event.scope.clone(),
        }),
        _ => None,
    }
}

/// Whether a copy of a write was refused as too old instead of being replayed. That is allowed
/// after a later write, and the copy changes nothing in either case.
fn is_too_old_to_replay(model: &Model, write: &Write, expected: &Outcome, got: &Outcome) -> bool {
    match (write, expected, got) {
        (Write::Record { scope, .. }, Ok(Answer::Replayed(at)), Err(Reason::RequestIdTooOld)) => {
            model.is_replaced(scope, *at)
        }
        _ => false,
    }
}

/// Whether a call acts in another tenant's session.
fn is_foreign(model: &Model, call: &Call) -> bool {
    let owner = call.operation.session().and_then(|id| model.tenant_of(id));
    let caller = call.token.as_deref().map(tenant_of_token);
    owner.is_some() && owner != caller
}

/// Returns the answer with which the access check refuses a call, or `None` if the check admits it.
fn refusal(model: &Model, call: &Call) -> Option<Outcome> {
    let token = call.token.as_ref()?;
    if !model.has_token(token) {
        Some(Err(Reason::Unauthenticated))
    } else if !model.permits(tenant_of_token(token)) {
        Some(Err(Reason::PermissionDenied))
    } else if matches!(call.operation, Operation::Write(Write::Close(_))) {
        is_foreign(model, call).then_some(Ok(Answer::Done(false)))
    } else {
        is_foreign(model, call).then_some(Err(Reason::SessionExpired))
    }
}

impl Write {
    /// Converts a command from the log into the model's write, if the command concerns the tenants.
    pub(crate) fn of(command: Command, model: &Model) -> Option<Self> {
        let is_theirs = |id: &OpenId| id.0.as_u64_pair().0 == TENANT_MARK;
        let session = |key: SessionKey| model.session_at(key.index, key.offset);
        let write = match command {
            Command::Open(command) if is_theirs(&command.open_id) => Self::Open {
                open_id: command.open_id,
                tenant: command.principal?.to_string(),
                has_key: command.holder_key.is_some(),
            },
            Command::Close(command) => Self::Close(command.session),
            Command::Acquire(command) => Self::Acquire {
                session: command.session,
                request: command.request_id.get(),
                wanted: match command.wanted.one() {
                    Some(scope) => Wanted::One(scope.clone()),
                    None => {
                        Wanted::Any(sets::of_metadata(command.terms.metadata.as_str()).unwrap())
                    }
                },
                lock_delay: command.terms.lock_delay.ms(),
                waits: !command.wait.is_zero(),
                reissues: command.reissue,
            },
            Command::AcquireMany(command) => Self::AcquireMany {
                session: command.session,
                request: command.request_id.get(),
                scopes: command.scopes.iter().cloned().collect(),
            },
            Command::CancelWait(command) => {
                Self::CancelWait(command.session, command.request_id.get(), command.scope)
            }
            Command::Release(command) => {
                Self::Release(command.session, command.scope, command.epoch.get())
            }
            Command::Transfer(command) => Self::Transfer(
                command.session,
                command.scope,
                command.epoch.get(),
                command.to,
            ),
            Command::Revoke(command) => Self::Revoke(
                command.by?.to_string(),
                command.scope,
                command.epoch.map(u64::from),
            ),
            Command::WriteRecord(command) => Self::Record {
                session: command.session,
                scope: command.scope,
                epoch: command.epoch.get(),
                value: command.value.map(|value| Value::of(value.as_bytes())),
                expected: command.expected_revision,
                has_intent: command.intent.is_some() && !command.is_call_id,
                request: command.request_id.map(u64::from),
            },
            Command::AddToken(command) if command.by.is_some() => {
                Self::AddToken(command.label.to_string())
            }
            Command::RemoveToken(command) => Self::RemoveToken(command.label.to_string()),
            Command::GrantPermission(command)
                if command.permission.prefix.to_string() == PREFIX =>
            {
                Self::Permit(command.permission.principal.to_string())
            }
            Command::RevokePermission(command) => Self::Forbid(command.principal.to_string()),
            Command::Expire(command) => Self::Expire(session(command.session)?),
            Command::EndWait(command) => {
                Self::EndWait(session(command.session)?, command.request_id.get())
            }
            Command::EndDelay(command) if command.scope.as_str().starts_with(PREFIX) => {
                Self::EndDelay(command.scope, command.epoch.get())
            }
            _ => return None,
        };
        let acts_in = Operation::Write(write.clone()).session();
        acts_in
            .is_none_or(|id| is_theirs(&id.open_id))
            .then_some(write)
    }
}
