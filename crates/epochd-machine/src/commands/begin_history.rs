//! Beginning the history of grants.

use epochd_history::{Appender, Leaf};

use crate::{
    Applying, CommandKind, CommandResult, DecodeError, Format, Outcome, Rule, Stored, proto,
};

/// Begins the history, unless it has begun already. A leader whose state has no history proposes
/// this command before it serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginHistory;

impl Stored<proto::BeginHistory> for BeginHistory {
    fn store(&self) -> proto::BeginHistory {
        proto::BeginHistory {}
    }

    fn parse_stored(_empty: proto::BeginHistory) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

impl CommandKind for BeginHistory {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let changed = cx.history.is_none() && cx.state.follows(Rule::HISTORY);
        if changed {
            let time_ms = cx.state.now_ms;
            let backup = None;
            let history = cx.history.insert(Appender::default());
            history.push(&Leaf::Begun { time_ms, backup });
        }
        Ok(Outcome::Done { changed })
    }

    fn format(&self) -> Format {
        Rule::HISTORY.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::assert_command;

    #[test]
    fn the_stored_form_never_changes() {
        assert_command(BeginHistory, "2203ea0100");
    }
}
