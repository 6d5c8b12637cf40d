//! Closing a session.

use epoch_core::SessionId;

use crate::{Applying, CommandKind, CommandResult, Ending, Format, Outcome, Rule, stored_struct};

/// Closes a session, and ends its grants and waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Close {
    /// The caller's session.
    pub session: SessionId,
    /// Whether the session had stalled, as in [`Expire`](super::Expire). A supervisor may close a
    /// stalled session before it expires.
    pub stalled: bool,
}

stored_struct!(Close as Close { session, stalled });

impl CommandKind for Close {
    fn format(&self) -> Format {
        Rule::HISTORY.format_if(self.stalled)
    }

    fn weight(&self) -> usize {
        crate::ENDS_PER_SESSION
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let expired = false;
        let stalled = self.stalled;
        let is_live = cx.state.session(&self.session).is_some();
        let ended = is_live
            .then(|| cx.end_session((&self.session).into(), Ending { expired, stalled }))
            .flatten();
        Ok(Outcome::Closed {
            closed: ended.is_some(),
            ended: ended.unwrap_or(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, session};

    #[test]
    fn the_stored_form_never_changes() {
        let command = Close {
            session: session(),
            stalled: false,
        };
        assert_command(
            command,
            "221d121b0a190a1000000000000000000000000000000007120508ac021002",
        );
    }
}
