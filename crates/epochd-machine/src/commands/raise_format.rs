//! Raising the cluster's format.

use epoch_core::Principal;

use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Format, FormatRow, Outcome,
    stored_struct,
};

/// Raises the format by one. The proposer has checked that every node can read the new format.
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
