//! Ending a lock delay.

use epoch_core::{Epoch, Scope};

use crate::{Applying, CommandKind, CommandResult, Outcome, stored_struct};

/// Ends a lock delay. The leader proposes this command when its own timer runs out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndDelay {
    /// The scope.
    pub scope: Scope,
    /// The epoch that expired.
    pub epoch: Epoch,
}

stored_struct!(EndDelay as EndDelay { scope, epoch });

impl CommandKind for EndDelay {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let ended = cx.state.delay(&self.scope) == Some(self.epoch);
        if ended {
            cx.hand_over(&cx.state.interned(&self.scope), self.epoch);
        }
        Ok(Outcome::DelayEnded { ended })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, epoch, scope};

    #[test]
    fn the_stored_form_never_changes() {
        let command = EndDelay {
            scope: scope("a"),
            epoch: epoch(1),
        };
        assert_command(command, "220e520c0a0161108180808a978ca303");
    }
}
