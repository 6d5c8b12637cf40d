//! Raising the cluster's format.

use epoch_core::Principal;

use super::BeginHistory;
use crate::{
    Applying, AuditAction, Command, CommandError, CommandKind, CommandResult, Format, FormatRow,
    Outcome, Rule, State, Verb, stored_struct,
};

/// Raises the format by one. A node that cannot read the new format stops at this command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaiseFormat {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The new format.
    pub to: Format,
}

stored_struct!(RaiseFormat as RaiseFormat { by, to });

impl CommandKind for RaiseFormat {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let format = cx.state.format();
        let target = format!("format {}", self.to);
        cx.operate(&self.by, AuditAction::FormatRaise, &target, |cx| {
            let changed = self.to != format;
            if changed && Some(self.to) != format.next() {
                return Err(CommandError::FormatNotNext { format });
            } else if changed {
                cx.state.rows.format.put((), FormatRow { format: self.to });
            }
            Ok(Outcome::Done { changed })
        })
    }

    fn format(&self) -> Format {
        self.to
    }
}

impl State {
    /// The commands that raise this state to the format `to`, and begin its history. The result is
    /// empty if the state has both already.
    ///
    /// A raise needs an operator's permission, and nodes of 0.2.0 must apply it too. So unless the
    /// cluster is open, each raise names one of its operators. Such a cluster always has one.
    #[must_use]
    pub fn commands_to_reach(&self, to: Format) -> Vec<Command> {
        let permissions = self.rows.permissions.values();
        let mut operators = permissions.filter(|permission| permission.gives(Verb::Operate));
        let by = operators.next().map(|first| first.principal.clone());
        let mut commands = Vec::new();
        let mut format = self.format();
        while let Some(next) = format.next().filter(|next| *next <= to) {
            let by = by.clone();
            commands.push(RaiseFormat { by, to: next }.into());
            format = next;
        }
        if Rule::HISTORY.holds_at(format) && self.history().is_none() {
            commands.push(BeginHistory.into());
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = RaiseFormat {
            by: Some(principal("root")),
            to: Format::SECOND,
        };
        assert_command(command, "220bca01080a04726f6f741002");
    }
}
