//! The settings of tasks and their attempts.

use clap::Args;
use epochd_machine::TaskRetention;
use serde::Deserialize;

use super::error::SettingsError;

/// Tasks of job queues.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TaskArgs {
    /// How long to refuse a task's lower attempts after its last session, from 1s to 366d. Give
    /// every node the same value [default: 7d].
    #[arg(
        long = "task-retention",
        env = "EPOCHD_TASK_RETENTION",
        value_name = "DURATION"
    )]
    retention: Option<String>,
}

impl TaskArgs {
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            retention: self.retention.or(file.retention),
        }
    }

    pub(crate) fn retention(&self) -> Result<TaskRetention, SettingsError> {
        let Some(text) = self
            .retention
            .as_deref()
            .filter(|text| !text.trim().is_empty())
        else {
            return Ok(TaskRetention::default());
        };
        let ms = epoch_proto::duration::parse(text)
            .ok()
            .map(epoch_os::clock::ms);
        ms.and_then(|ms| TaskRetention::from_ms(ms).ok())
            .ok_or_else(|| SettingsError::TaskRetention(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_retention_is_a_week_unless_it_is_set() {
        let parse = |text: &str| {
            TaskArgs {
                retention: Some(text.to_owned()),
            }
            .retention()
        };
        for week in ["", "7d", " 168h "] {
            assert_eq!(parse(week).unwrap(), TaskRetention::default());
        }
        assert_eq!(parse("1s").ok(), TaskRetention::from_ms(1_000).ok());
        for wrong in ["999ms", "367d", "soon"] {
            parse(wrong).unwrap_err();
        }
    }
}
