//! Limits how many grants and waits one log entry may end. Applying an entry locks the state, so
//! everything else waits for it.
//!
//! These bounds are replicated behaviour: changing one needs a new [`Format`].

use crate::{Format, Rule, TASK_SESSIONS_MAX};

/// How many grants and waits the commands of one entry may end in total.
const ENDS_PER_ENTRY: usize = if cfg!(test) { 2 } else { 1_024 };
/// When a session ends, this many of its grants and waits may always be ended, even if the entry's
/// allowance is used up. So a small session never waits behind a large one.
pub(crate) const ENDS_PER_SESSION: usize = if cfg!(test) { 1 } else { 4 };
/// Removing this many spent request ids counts as the same amount of work as ending one grant or wait.
const SPENT_IDS_PER_END: usize = 8;

/// How much work the entry that is being applied may still do.
#[derive(Debug)]
pub(crate) struct Allowance {
    /// The remaining budget for grants, waits and spent request ids, in units of one spent id.
    spent_ids: usize,
    /// The remaining budget, in sessions, for ending replaced attempts of tasks. Only attempts with
    /// many sessions use it up.
    sessions: usize,
}

impl Allowance {
    /// The full allowance of one entry. Without [`Rule::BOUNDED_ENDS`] it is unlimited.
    pub(crate) fn of(format: Format) -> Self {
        let spent_ids = match Rule::BOUNDED_ENDS.holds_at(format) {
            true => ENDS_PER_ENTRY * SPENT_IDS_PER_END,
            false => usize::MAX,
        };
        Self {
            spent_ids,
            sessions: TASK_SESSIONS_MAX,
        }
    }

    /// Reserves the budget to end all `sessions` of an attempt, which must end together. Returns
    /// false if the entry has used up its budget for replacing sessions. A small attempt needs no
    /// budget, so it never waits for a large one.
    pub(crate) fn take_attempt(&mut self, sessions: usize) -> bool {
        if sessions <= ENDS_PER_SESSION {
            return true;
        }
        let has_room = self.sessions > 0;
        self.sessions = self.sessions.saturating_sub(sessions);
        has_room
    }

    pub(crate) fn begin_session(&mut self) {
        self.spent_ids = self.spent_ids.max(ENDS_PER_SESSION * SPENT_IDS_PER_END);
    }

    /// Reserves the budget to end up to `wanted` grants or waits, and returns how many it covers.
    pub(crate) fn take_ends(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.spent_ids / SPENT_IDS_PER_END);
        self.spent_ids -= taken * SPENT_IDS_PER_END;
        taken
    }

    /// Reserves the budget to remove up to `wanted` spent request ids, and returns how many it
    /// covers.
    pub(crate) fn take_spent_ids(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.spent_ids);
        self.spent_ids -= taken;
        taken
    }
}
