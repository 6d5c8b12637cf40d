//! The oracle checks each log entry independently of the state machine. Small models process the
//! commands, outcomes and events by their own rules, and their results must match the real state.

mod events;
mod permissions;
mod records;
mod tasks;
mod trust;

use super::keys::check_chain;
use super::{CheckResult, named};
use crate::commands::PutBundle;
use crate::{Applied, Batch, Command, EntryId, ForeignLeadership, Outcome, State, StateEvent};
use events::EventModel;
use permissions::PermissionModel;
use records::RecordModel;
use trust::TrustModel;

/// The function under test: `apply`, or `apply` with a planted bug.
pub(super) type ApplyFn<'a> =
    &'a dyn Fn(&mut State, EntryId, &Batch) -> Result<Applied, ForeignLeadership>;

/// One applied log entry.
pub(super) struct Transition<'a> {
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) entry: EntryId,
    pub(super) batch: &'a Batch,
    pub(super) outcomes: &'a [Outcome],
    pub(super) events: &'a [StateEvent],
}

impl Transition<'_> {
    fn results(&self) -> impl Iterator<Item = (&Command, &Outcome)> {
        self.batch.commands.iter().zip(self.outcomes)
    }
}

pub(super) struct Oracle {
    events: EventModel,
    permissions: PermissionModel,
    records: RecordModel,
    trust: TrustModel,
}

impl Oracle {
    pub(super) fn of(state: &State) -> Self {
        Self {
            events: EventModel::of(state),
            permissions: PermissionModel::of(state),
            records: RecordModel::of(state).with_request_ids(state),
            trust: TrustModel::of(state),
        }
    }

    /// Checks the next entry. The error starts with the name of the check that failed.
    pub(super) fn check(&mut self, step: &Transition<'_>, apply: ApplyFn<'_>) -> CheckResult {
        let Transition { before, after, .. } = step;
        ensure!(after.now_ms() >= before.now_ms(), "time: it went back");
        named("no-op", no_ops_change_nothing(step, apply))?;
        named("trust", self.trust.follow(step))?;
        if after.bundle() != before.bundle() {
            named("trust", check_chain(after))?;
        }
        named("tasks", tasks::check_attempts(step))?;
        named("events", self.events.follow(step))?;
        named("permissions", self.permissions.follow(step))?;
        let newest = |state: &State| {
            state
                .audit(None, 1)
                .items
                .pop()
                .map_or(0, |record| record.number)
        };
        let audited = step.results().filter(is_audited);
        let expected = newest(before) + u64::try_from(audited.count()).unwrap();
        ensure!(newest(after) == expected, "audit: expected {expected}");
        named("records", self.records.follow(step))
    }
}

/// Checks that a batch of only refusals and retries leaves the state as an empty batch would,
/// except for the audit records.
fn no_ops_change_nothing(step: &Transition<'_>, apply: ApplyFn<'_>) -> CheckResult {
    let Transition { batch, events, .. } = *step;
    // A new wait has the same outcome as its retry, but comes with an event.
    let began_wait = step.outcomes.contains(&Outcome::Waiting) && !events.is_empty();
    // A change of permissions has an effect even when it is repeated: it cancels any waits that are
    // no longer permitted, but that an earlier entry did not get to cancel.
    let is_leftover = |event: &StateEvent| match event {
        StateEvent::WaitEnded {
            wanted, session, ..
        } => !step.before.session_may_acquire_all(*session, wanted),
        _ => false,
    };
    let ended_leftovers = !events.is_empty() && events.iter().all(is_leftover);
    // A replayed record write with a request id has an effect too: the id is stored in the grant's
    // row.
    let is_ordered_replay = |result: (&Command, &Outcome)| match result {
        (Command::WriteRecord(write), Outcome::RecordWritten { .. }) => write.request_id.is_some(),
        _ => false,
    };
    let has_kept_id = step.results().any(is_ordered_replay);
    if began_wait || ended_leftovers || has_kept_id || !step.outcomes.iter().all(is_no_op) {
        return Ok(());
    }
    ensure!(events.is_empty(), "{batch:?} caused {events:?}");
    let empty = Batch {
        commands: Vec::new(),
        ..*batch
    };
    let mut expected = step.before.clone();
    let mut actual = step.after.clone();
    apply(&mut expected, step.entry, &empty).unwrap();
    actual.rows.audit = expected.rows.audit.clone();
    ensure!(actual == expected, "{batch:?} changed the state");
    Ok(())
}

fn is_audited((command, outcome): &(&Command, &Outcome)) -> bool {
    match command {
        Command::PutBundle(PutBundle { bundle, .. }) => {
            bundle.names_signer(bundle.bundle().terms().root.id())
        }
        Command::Revoke(_) => true,
        Command::PutIssuerKeys(_) => !is_no_op(outcome),
        other => permissions::operator(other).is_some(),
    }
}

fn is_no_op(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Refused(_)
            | Outcome::RefusedMany { .. }
            | Outcome::Waiting
            | Outcome::SetUnknown
            | Outcome::Granted { new: false, .. }
            | Outcome::GrantedMany { new: false, .. }
            | Outcome::Transferred { new: false, .. }
            | Outcome::RecordWritten { replayed: true, .. }
            | Outcome::WaitCancelled {
                granted: Some(_),
                ..
            }
            | Outcome::WaitEnded { ended: false }
            | Outcome::DelayEnded { ended: false }
            | Outcome::Released { released: false }
            | Outcome::Done { changed: false }
            | Outcome::Closed { closed: false, .. }
            | Outcome::Expired { expired: false, .. }
    )
}
