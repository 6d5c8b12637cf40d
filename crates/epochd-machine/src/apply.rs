//! Applying a batch: the only way in which a running node's state changes.

mod allowance;
mod checks;
mod grants;
mod history;
mod sessions;

use self::allowance::Allowance;
pub(crate) use self::allowance::ENDS_PER_SESSION;
pub use self::checks::RequestStatus;
use epoch_core::{Epoch, Principal};
use epochd_history::Appender;

use crate::map::PREFETCH_KEYS;
use crate::{
    Applied, AuditAction, Batch, Command, CommandError, CommandResult, EntryId, ForeignLeadership,
    GrantOrigin, Outcome, Rule, State, StateEvent, epoch_rule,
};

/// The most obsolete rows of each kind that one batch removes, so that no batch takes long. With
/// [`Rule::PACED_FORGETTING`], the limit is raised by the number of rows that the batch's own
/// commands can make obsolete.
const FORGOTTEN_PER_BATCH_MAX: usize = 1_024;

/// Applies the batch of a log entry.
///
/// # Errors
/// Fails, without changing anything, if the batch was made under a different leadership from the
/// one that wrote the entry.
pub fn apply(
    state: &mut State,
    entry: EntryId,
    batch: &Batch,
) -> Result<Applied, ForeignLeadership> {
    if batch.leadership != entry.leadership {
        return Err(ForeignLeadership);
    }
    state.now_ms = state.now_ms.max(batch.wall_ms.unwrap_or(0));
    if state.origin.leadership != entry.leadership {
        state.origin = GrantOrigin::plain(entry.leadership);
    }
    let format = state.format();
    let is_paced = Rule::PACED_FORGETTING.holds_at(format);
    let commands = batch.commands.iter().filter(|_| is_paced);
    forget_old_rows(
        state,
        FORGOTTEN_PER_BATCH_MAX + commands.map(Command::weight).sum::<usize>(),
    );

    let mut cx = Applying {
        history: state.history().cloned().map(Appender::new),
        state,
        wall_ms: batch.wall_ms,
        is_poisoned: false,
        allowance: Allowance::of(format),
        index: entry.index,
        offset: 0,
        grant_events: 0,
        events: Vec::with_capacity(batch.commands.len() + 1),
    };
    cx.check_clock();
    let mut outcomes = Vec::with_capacity(batch.commands.len());
    for commands in batch.commands.chunks(PREFETCH_KEYS) {
        let scopes: Vec<_> = commands.iter().flat_map(Command::scopes).collect();
        cx.state.rows.scopes.prefetch(&scopes);
        for command in commands {
            outcomes.push(command.apply(&mut cx).unwrap_or_else(Outcome::Refused));
            cx.offset += 1;
        }
    }
    let mut events = cx.events;
    let logged = cx.history.map(|added| state.extend_history(added));
    events.extend(
        logged
            .filter(|blocks| !blocks.is_empty())
            .map(StateEvent::Logged),
    );
    Ok(Applied { outcomes, events })
}

/// Removes the rows that replicated time has made obsolete. These are the rows of free scopes, of
/// tasks, of recent Open requests, of idle sets, and of records and intents that have ended.
fn forget_old_rows(state: &mut State, most: usize) {
    state.forget_records(most);
    state.forget_older_intents(most);
    state.forget_old_tasks(most);
    state.forget_old_opens(most);
    state.forget_idle_sets(most);
    for _ in 0..most {
        let oldest = state.rows.scopes.index.free.first();
        let passed = oldest.filter(|(epoch, _)| epoch_rule::forgettable(*epoch, state.now_ms));
        let Some((_, scope)) = passed.cloned() else {
            return;
        };
        state.rows.scopes.remove(&scope);
    }
}

/// What a command works with: the state, its own log position, and the entry's events.
pub(crate) struct Applying<'a> {
    pub(crate) state: &'a mut State,
    /// The batch's time.
    pub(crate) wall_ms: Option<u64>,
    /// The cached result of [`State::is_poisoned`], which may verify a signature and is too slow to
    /// call for each epoch.
    is_poisoned: bool,
    allowance: Allowance,
    pub(crate) index: u64,
    pub(crate) offset: u32,
    /// How many of the events so far are about grants.
    grant_events: u32,
    pub(crate) events: Vec<StateEvent>,
    /// Appends to the history; `None` before the history has begun.
    pub(crate) history: Option<Appender>,
}

impl Applying<'_> {
    /// Recomputes `is_poisoned`. Call it after a change of the root key or of a statement.
    pub(crate) fn check_clock(&mut self) {
        self.is_poisoned = self
            .wall_ms
            .is_some_and(|wall_ms| self.state.is_poisoned(wall_ms));
    }

    /// Returns the epoch that follows `last` in a scope. Every new epoch comes from here.
    pub(crate) fn next_epoch(&self, last: Option<Epoch>) -> Result<Epoch, CommandError> {
        if self.wall_ms.is_none() {
            return Err(CommandError::ClockUntrusted);
        }
        if self.is_poisoned {
            return Err(CommandError::ClockPoisoned);
        }
        epoch_rule::next(last, self.state.now_ms).ok_or(CommandError::EpochExhausted)
    }

    /// Runs an operator's command if `by` is allowed to operate the cluster. An audit record is written
    /// whether or not the command is allowed.
    pub(crate) fn operate(
        &mut self,
        by: &Option<Principal>,
        action: AuditAction,
        target: &str,
        command: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let result = match self.state.may_operate(by.as_ref()) {
            true => command(self),
            false => Err(CommandError::PermissionDenied),
        };
        self.audit(by, action, target, result)
    }

    /// Writes an audit record of `result`, and passes it on.
    pub(crate) fn audit(
        &mut self,
        by: &Option<Principal>,
        action: AuditAction,
        target: &str,
        result: CommandResult,
    ) -> CommandResult {
        let refused = result.as_ref().err().map(CommandError::reason);
        self.state
            .add_audit(self.index, by.as_ref(), action, target, refused);
        result
    }
}
