//! The result of one check.

use epoch_lab::Mistake;

/// Why a check did not pass.
pub(super) enum Miss {
    /// The resource is wrong. The text says what the drill saw.
    Wrong(Mistake, String),
    /// The resource refused a write that the check only needed as a preparation.
    Refused(String),
    /// The drill cannot find out, for this reason. The question then does not pass.
    Untested(String),
    /// The check does not apply to this resource, or is only advice.
    Skipped(String),
    /// The drill cannot go on.
    Error(anyhow::Error),
}

impl Miss {
    /// The result of a check that a known mistake would decide.
    pub(super) fn spoiled() -> Self {
        Self::Untested("another failure would decide this check: mend that one first".to_owned())
    }

    /// The result of a check that needs the keys or the processes of the drill's own cluster.
    pub(super) fn needs_own_cluster() -> Self {
        Self::Untested("this needs a private cluster: run the drill without --cluster".to_owned())
    }
}

impl From<anyhow::Error> for Miss {
    fn from(error: anyhow::Error) -> Self {
        Self::Error(error)
    }
}

/// A check's result. The default type is a remark for the report, which may be empty.
pub(super) type Checked<T = String> = Result<T, Miss>;
