//! The attempts of a task.

use std::fmt;

use crate::encoding::sha256;
use crate::{AttemptNumber, IntentId, NameError, Task};

/// One attempt of a task. Opening a session for it ends the sessions of all lower attempts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TaskAttempt {
    /// The task, which all its attempts share.
    pub task: Task,
    /// The number of this attempt.
    pub number: AttemptNumber,
}

impl fmt::Display for TaskAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attempt {} of {}", self.number, self.task)
    }
}

impl Task {
    /// The first 16 bytes of the name's SHA-256. Clusters and guards store it, so it never changes.
    #[must_use]
    pub fn digest(&self) -> [u8; 16] {
        let whole = sha256(self.as_str());
        whole.first_chunk().copied().unwrap_or_default()
    }

    /// Returns an intent id that is the same in all attempts, so that a retry does not repeat an
    /// effect. `step` distinguishes the different effects of one task, and may be empty.
    ///
    /// # Errors
    /// The step has over 218 bytes, or a control character.
    pub fn intent(&self, step: &str) -> Result<IntentId, NameError> {
        let digest = u128::from_be_bytes(self.digest());
        let separator = if step.is_empty() { "" } else { ":" };
        IntentId::parse(&format!("task:{digest:032x}{separator}{step}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_intent_never_changes() {
        let task = Task::parse("abc").unwrap();
        let intent = |step: &str| task.intent(step).map(String::from);
        let plain = "task:ba7816bf8f01cfea414140de5dae2223";
        assert_eq!(intent("").unwrap(), plain);
        assert_eq!(intent("mail").unwrap(), format!("{plain}:mail"));
        intent(&"a".repeat(218)).unwrap();
        intent(&"a".repeat(219)).unwrap_err();
    }
}
