//! Timing out a wait.

use epoch_core::RequestId;

use crate::{Applying, CommandKind, CommandResult, Outcome, SessionKey, WaitEnd, stored_struct};

/// Ends a wait that timed out or whose caller is gone. The leader proposes this command when its
/// own timer runs out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndWait {
    /// The waiting session.
    pub session: SessionKey,
    /// The id of the acquire.
    pub request_id: RequestId,
}

stored_struct!(EndWait as EndWait { session, request_id });

impl CommandKind for EndWait {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let ended = cx
            .end_wait(self.session, self.request_id, WaitEnd::Expired)
            .is_some();
        Ok(Outcome::WaitEnded { ended })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, key, request_id};

    #[test]
    fn the_stored_form_never_changes() {
        let command = EndWait {
            session: key(300, 2),
            request_id: request_id(9),
        };
        assert_command(command, "220b4a090a0508ac0210021009");
    }
}
