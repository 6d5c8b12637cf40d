//! Forgetting a task's highest attempt.

use epoch_core::{Principal, Task};

use crate::quoted::Quoted;
use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Format, Outcome, TaskKey,
    stored_struct,
};

/// Forgets a task that has no session, so that its numbers can start over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClearTask {
    /// The operator, if known.
    pub by: Option<Principal>,
    /// The task's owner.
    pub principal: Option<Principal>,
    /// Its name.
    pub task: Task,
}

stored_struct!(ClearTask as ClearTask { by, principal, task });

impl CommandKind for ClearTask {
    fn format(&self) -> Format {
        Format::FOURTH
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let name = Quoted(self.task.as_str());
        let target = match &self.principal {
            Some(principal) => format!("{principal}'s {name}"),
            None => name.to_string(),
        };
        let task = TaskKey::new(self.principal.as_ref(), &self.task);
        cx.operate(&self.by, AuditAction::TaskClear, &target, |cx| {
            if cx.state.sessions_of_task(&task).next().is_some() {
                return Err(CommandError::TaskRunning);
            }
            let changed = cx.state.rows.tasks.remove(&task).is_some();
            Ok(Outcome::Done { changed })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{assert_command, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = ClearTask {
            by: Some(principal("o")),
            principal: Some(principal("p")),
            task: Task::parse("t").unwrap(),
        };
        assert_command(command, "220cfa01090a016f1201701a0174");
    }
}
