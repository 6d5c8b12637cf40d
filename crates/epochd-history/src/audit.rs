//! Checks a series of archives against the cluster's pins, and against each other.
//!
//! Invariant: if a leaf makes a claim about earlier leaves, that claim is checked too. Archives are
//! streamed, so the audit no longer has the earlier leaves when it reads the claim. The first pass
//! therefore collects the claims, and if there are any, a second pass reads all archives again. A single
//! pass would miss:
//!
//! - a second holder during a grant that began before the first archive, so that only its end is logged;
//! - a restored backup whose root differs from that of the archived log;
//! - a holder in the old cluster beside one in the restored cluster.

mod log;
mod pass;
mod rivals;
pub(crate) mod rules;

use std::io::{self, BufRead};

use epoch_core::Pins;

pub use self::log::AuditedLog;
use self::pass::{Hindsight, Pass};
use self::rivals::Rivals;
use crate::ArchiveError;

/// Checks archives, oldest first. Each archive may be opened twice. Returns one result for each
/// log.
///
/// # Errors
/// Returns the first archive that fails, and why. If two holders in different logs overlap, the
/// error names the last archive.
pub fn audit<'a, A, R: BufRead>(
    pins: &Pins,
    archives: &'a [A],
    open: impl Fn(&'a A) -> io::Result<R>,
) -> Result<Vec<AuditedLog>, (&'a A, ArchiveError)> {
    let read_all = |hindsight| {
        let mut pass = Pass::new(pins, hindsight);
        for archive in archives {
            let source = open(archive).map_err(|error| (archive, error.into()))?;
            pass.add(source).map_err(|error| (archive, error))?;
        }
        Ok(pass)
    };

    let first = read_all(Hindsight::default())?;
    let mut hindsight = first.hindsight;
    if !hindsight.needs_second_pass() {
        return Ok(first.logs);
    }
    if first.logs.iter().any(AuditedLog::outlived_restore) {
        hindsight.rivals = Rivals::among(&first.logs);
    }

    let second = read_all(hindsight)?;
    if let Some(overlap) = second.hindsight.rivals.finish()
        && let Some(last) = archives.last()
    {
        return Err((last, overlap));
    }
    Ok(second.logs)
}
