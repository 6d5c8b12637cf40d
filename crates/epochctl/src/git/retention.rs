//! The repository's [`Retention`], as a record of [`RETENTION_REF`].

use epoch_guard::document::Retention;

use crate::git::error::RepositoryError;
use crate::git::fence::{parse_message, record_message};

/// The retention's ref. Its name begins with the name of the ref that stores the hook's settings,
/// so one pattern fetches both. The hook refuses every push to it.
pub(crate) const RETENTION_REF: &str = "refs/x-epoch/guard-retention";

/// Parses the retention's message. `message` is `None` if the ref is missing.
pub(crate) fn parse(message: Option<&str>) -> Result<Retention, RepositoryError> {
    message.map_or(Ok(Retention::default()), |message| {
        parse_message(RETENTION_REF, message)
    })
}

pub(crate) fn message(retention: &Retention) -> String {
    record_message("lifetime of intents, and floors", retention)
}
