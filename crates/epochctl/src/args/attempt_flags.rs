//! The flags that open a session for one attempt of a task.

use epoch_core::{AttemptNumber, Task, TaskAttempt};

#[derive(Debug, clap::Args)]
pub(crate) struct AttemptFlags {
    /// The name that all attempts of this job share, and no other job, such as its queue and id.
    #[arg(long, requires = "attempt", value_name = "NAME")]
    task: Option<Task>,
    /// Which attempt of the task this is, from 1. It ends all lower attempts at once, and is refused if
    /// a higher one has begun. If your job system counts from 0, add 1.
    #[arg(
        long,
        requires = "task",
        value_name = "NUMBER",
        allow_negative_numbers = true
    )]
    attempt: Option<AttemptNumber>,
}

impl AttemptFlags {
    pub(crate) fn given(&self) -> Option<TaskAttempt> {
        Some(TaskAttempt {
            task: self.task.clone()?,
            number: self.attempt?,
        })
    }
}
