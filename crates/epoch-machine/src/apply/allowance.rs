//! How much one log entry may end. Apply locks the state, so everything else waits for it.
//!
//! These bounds are replicated behaviour: changing one needs a new [`Format`].

use crate::Format;

/// The grants and waits that the commands of one entry may end together.
const ENDS_PER_ENTRY: usize = if cfg!(test) { 2 } else { 1_024 };
/// The end of a session may always end this many, so that a large session holds up no small one.
pub(crate) const ENDS_PER_SESSION: usize = if cfg!(test) { 1 } else { 4 };
/// Removing this many spent request ids takes as long as one end.
const SPENT_IDS_PER_END: usize = 8;

/// What is left for the entry that is being applied, in spent request ids.
#[derive(Debug)]
pub(crate) struct Allowance(usize);

impl Allowance {
    /// Earlier formats have no bound.
    pub(crate) fn of(format: Format) -> Self {
        match format < Format::FOURTH {
            true => Self(usize::MAX),
            false => Self(ENDS_PER_ENTRY * SPENT_IDS_PER_END),
        }
    }

    pub(crate) fn begin_session(&mut self) {
        self.0 = self.0.max(ENDS_PER_SESSION * SPENT_IDS_PER_END);
    }

    /// Takes up to `wanted` ends of grants or waits, and returns how many.
    pub(crate) fn take_ends(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.0 / SPENT_IDS_PER_END);
        self.0 -= taken * SPENT_IDS_PER_END;
        taken
    }

    /// The same for spent request ids.
    pub(crate) fn take_spent_ids(&mut self, wanted: usize) -> usize {
        let taken = wanted.min(self.0);
        self.0 -= taken;
        taken
    }
}
