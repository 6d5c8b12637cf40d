//! Forgetting a task's highest attempt.

use epoch_core::{Principal, Task};

use crate::quoted::Quoted;
use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Format, Outcome, Rule,
    TaskKey, stored_struct,
};

/// Forgets a task that has no session, so that its attempt numbers can start over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClearTask {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The task.
    pub task: TaskKey,
    /// The task's name, for the audit log. The state has only the name's digest.
    pub name: Task,
}

stored_struct!(ClearTask as ClearTask { by, task, name });

impl CommandKind for ClearTask {
    fn format(&self) -> Format {
        Rule::TASKS.since
    }

    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let name = Quoted(self.name.as_str());
        let target = match &self.task.principal {
            Some(principal) => format!("{principal}'s {name}"),
            None => name.to_string(),
        };
        cx.operate(&self.by, AuditAction::TaskClear, &target, |cx| {
            if cx.state.sessions_of_task(&self.task).next().is_some() {
                return Err(CommandError::TaskRunning);
            }
            let changed = cx.state.rows.tasks.remove(&self.task).is_some();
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
        let name = Task::parse("abc").unwrap();
        let command = ClearTask {
            by: Some(principal("o")),
            task: TaskKey::new(Some(&principal("p")), &name),
            name,
        };
        assert_command(
            command,
            "2222fa011f0a016f12150a01701210ba7816bf8f01cfea414140de5dae22231a03616263",
        );
    }
}
