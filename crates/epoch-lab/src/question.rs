//! The questions that the drill `resource` asks of a user's resource, and what its checks find. The JSON
//! names are a stored format.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::mistake::Mistake;

/// The name of the drill that asks the questions.
pub const RESOURCE_DRILL: &str = "resource";

/// One property of a correct fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "`text` describes each variant")]
pub enum Question {
    LateWrite,
    Origin,
    OneStep,
    Rightful,
    Stored,
    Restore,
}

impl Question {
    /// Every question, in the order of the report.
    pub const ALL: [Self; 6] = [
        Self::LateWrite,
        Self::Origin,
        Self::OneStep,
        Self::Rightful,
        Self::Stored,
        Self::Restore,
    ];

    /// The question in words.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::LateWrite => "Is a late write refused?",
            Self::Origin => "Is the origin checked?",
            Self::OneStep => "Are compare and write one step?",
            Self::Rightful => "Are rightful holders accepted?",
            Self::Stored => "Is the fence kept in the store?",
            Self::Restore => "Does it hold across a restore?",
        }
    }
}

/// The result of one check, or of a whole question. A later variant outweighs an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The check does not apply to this resource, or is only advice. No question has this result.
    Skipped,
    /// The resource behaved correctly.
    Passed,
    /// The drill could not find out.
    Untested,
    /// The resource behaved wrongly.
    Failed,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Skipped => "skipped",
            Self::Untested => "not tested",
            Self::Passed => "passed",
            Self::Failed => "FAILED",
        })
    }
}

/// What one check found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The question that the check belongs to.
    pub question: Question,
    /// What a correct resource does.
    pub what: String,
    /// Whether this resource did so.
    pub outcome: Outcome,
    /// What the drill saw, or why it could not check. May be empty.
    #[serde(default)]
    pub seen: String,
    /// The likely cause of a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mistake: Option<Mistake>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.outcome, self.what)?;
        match self.seen.is_empty() {
            true => Ok(()),
            false => write!(f, " ({})", self.seen),
        }
    }
}
