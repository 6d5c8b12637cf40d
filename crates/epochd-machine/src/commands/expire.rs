//! Expiring a session.

use crate::{
    Applying, CommandKind, CommandResult, Ending, Format, Outcome, Rule, SessionKey, stored_struct,
};

/// Ends a session whose lease has run out. The leader proposes this command when its own timer runs
/// out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expire {
    /// The session.
    pub session: SessionKey,
    /// Whether the leader refused the session's last keepalive for lack of progress.
    pub stalled: bool,
}

stored_struct!(Expire as Expire { session, stalled });

impl CommandKind for Expire {
    fn format(&self) -> Format {
        Rule::HISTORY.format_if(self.stalled)
    }

    fn weight(&self) -> usize {
        crate::ENDS_PER_SESSION
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let expired = true;
        let stalled = self.stalled;
        let ended = cx.end_session(self.session, Ending { expired, stalled });
        Ok(Outcome::Expired {
            expired: ended.is_some(),
            ended: ended.unwrap_or(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, key};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Expire {
            session: key(300, 2),
            stalled: false,
        };
        let stalled = Expire {
            stalled: true,
            ..command
        };
        assert_eq!(
            (command.format(), stalled.format()),
            (Format::FIRST, Format::THIRD)
        );
        assert_command(command, "22091a070a0508ac021002");
        assert_command(stalled, "220b1a090a0508ac0210021001");
    }
}
