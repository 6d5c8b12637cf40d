//! How much one log entry may end. Apply locks the state, so everything else waits for it.
//!
//! These bounds are replicated behaviour: changing one needs a new [`Format`].

use crate::{Format, TASK_SESSIONS_MAX};

/// The grants and waits that the commands of one entry may end together.
const ENDS_PER_ENTRY: usize = if cfg!(test) { 2 } else { 1_024 };
/// The end of a session may always end this many, so that a large session holds up no small one.
pub(crate) const ENDS_PER_SESSION: usize = if cfg!(test) { 1 } else { 4 };
/// Removing this many spent request ids takes as long as one end.
const SPENT_IDS_PER_END: usize = 8;

/// What is left for the entry that is being applied.
#[derive(Debug)]
pub(crate) struct Allowance {
    /// For grants, waits and spent request ids, counted in the last of these.
    spent_ids: usize,
    /// For the sessions of large attempts that are replaced.
    sessions: usize,
}

impl Allowance {
    /// Earlier formats have no bound.
    pub(crate) fn of(format: Format) -> Self {
        let spent_ids = match format < Format::FOURTH {
            true => usize::MAX,
            false => ENDS_PER_ENTRY * SPENT_IDS_PER_END,
        };
        Self {
            spent_ids,
            sessions: TASK_SESSIONS_MAX,
        }
    }

    /// Takes all `sessions` of an attempt, since they must die together. False if the entry has
    /// replaced enough. A small attempt never waits for a large one.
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

    /// Takes up to `wanted` ends of grants or waits, and returns how many.
    pub(crate) fn take_ends(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.spent_ids / SPENT_IDS_PER_END);
        self.spent_ids -= taken * SPENT_IDS_PER_END;
        taken
    }

    /// The same for spent request ids.
    pub(crate) fn take_spent_ids(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.spent_ids);
        self.spent_ids -= taken;
        taken
    }
}
