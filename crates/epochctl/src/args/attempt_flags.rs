//! The flags that open a session for one attempt of a task.

use epoch_core::{AttemptNumber, Task, TaskAttempt};

#[derive(Debug, clap::Args)]
pub(crate) struct AttemptFlags {
    /// The job's name, such as its queue and id. All attempts of the job share this name, and no other
    /// job may use it.
    #[arg(long, requires = "attempt", group = "attempted", value_name = "NAME")]
    task: Option<Task>,
    /// Which attempt this is, from 1. This attempt ends all lower attempts at once, and is
    /// refused if a higher attempt has begun. If your job system counts from 0, add 1.
    #[arg(
        long,
        requires = "attempted",
        value_name = "NUMBER",
        allow_negative_numbers = true
    )]
    attempt: Option<AttemptNumber>,
}

impl AttemptFlags {
    pub(crate) fn remark_on_task_name(&self) {
        if let Some(task) = &self.task {
            super::remark_if_slip("task", task.as_str());
        }
    }

    pub(crate) fn number(&self) -> Option<AttemptNumber> {
        self.attempt
    }

    pub(crate) fn given(&self) -> Option<TaskAttempt> {
        Some(TaskAttempt {
            task: self.task.clone()?,
            number: self.attempt?,
        })
    }
}
