//! Cleaning up the grants, waits and request ids of sessions that have ended.

use crate::{
    Applying, CommandKind, CommandResult, DecodeError, Format, Outcome, Rule, Stored, proto,
};

/// Removes grants, waits and request ids that belong to ended sessions, up to the limit for one log
/// entry. The leader proposes this command while [any remain](crate::State::needs_sweep).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sweep;

impl Stored<proto::Sweep> for Sweep {
    fn store(&self) -> proto::Sweep {
        proto::Sweep {}
    }

    fn parse_stored(_empty: proto::Sweep) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

impl CommandKind for Sweep {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let changed = cx.state.needs_sweep();
        cx.sweep();
        Ok(Outcome::Done { changed })
    }

    fn format(&self) -> Format {
        Rule::BOUNDED_ENDS.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::assert_command;

    #[test]
    fn the_stored_form_never_changes() {
        assert_command(Sweep, "2203f20100");
    }
}
