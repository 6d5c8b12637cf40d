//! The repository's [`Retention`], as a commit of [`RETENTION_REF`].

use epoch_guard::document::Retention;

use crate::error::RepositoryError;
use crate::fence::{commit_message, parse_message};

/// Its name begins with that of the hook's settings, so one pattern fetches both. The hook refuses
/// every push to it.
pub(crate) const RETENTION_REF: &str = "refs/x-epoch/guard-retention";

/// Takes `None` if the ref is missing.
pub(crate) fn parse(message: Option<&str>) -> Result<Retention, RepositoryError> {
    message.map_or(Ok(Retention::default()), |message| {
        parse_message(RETENTION_REF, message)
    })
}

pub(crate) fn message(retention: &Retention) -> String {
    commit_message("lifetime of intents, and floors", retention)
}
