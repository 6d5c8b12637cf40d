//! A task and its attempt, as Python gives them.

use epoch_core::{Task, TaskAttempt};
use pyo3::prelude::*;

use crate::error::ErrorDetail;

/// Parses a task and an attempt number. The number is an `i128`, so that a negative or huge one
/// gets this crate's message and not an `OverflowError`.
pub(crate) fn parse(task: &str, number: i128) -> Result<TaskAttempt, ErrorDetail> {
    Ok(TaskAttempt {
        task: task.parse().map_err(ErrorDetail::usage)?,
        number: number.to_string().parse().map_err(ErrorDetail::usage)?,
    })
}

#[pyfunction]
pub(crate) fn check_attempt(task: &str, attempt: i128) -> Result<(), ErrorDetail> {
    parse(task, attempt).map(drop)
}

/// Returns the intent id that all attempts of the task share. `step` may be empty.
#[pyfunction]
pub(crate) fn task_intent(task: &str, step: &str) -> Result<String, ErrorDetail> {
    let task = Task::parse(task).map_err(ErrorDetail::usage)?;
    task.intent(step)
        .map(String::from)
        .map_err(|error| ErrorDetail::usage(format!("the step does not fit an intent id: {error}")))
}
