//! Expiring a session.

use crate::{Applying, CommandKind, CommandResult, Outcome, SessionKey, stored_struct};

/// Ends a session whose lease has run out. The leader proposes it, by its own clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expire {
    /// The session.
    pub session: SessionKey,
}

stored_struct!(Expire as Expire { session });

impl CommandKind for Expire {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let ended = cx.end_session(self.session, true);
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
        };
        assert_command(command, "22091a070a0508ac021002");
    }
}
