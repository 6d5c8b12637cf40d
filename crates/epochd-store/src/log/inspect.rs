//! A read-only report on a log folder.

use std::path::Path;

use super::scan::LogScan;
use super::{LogReader, LogReport, OpenError};
use crate::fs::FileSystem;

/// Checks the log in `folder` as opening would, and returns a report and a reader for its entries.
/// Changes nothing and takes no lock. The node must be stopped, or else a write in progress looks
/// like a torn one.
///
/// # Errors
/// The error that [`super::Log::open`] would give; [`OpenError::Io`] if there is no such folder.
pub fn inspect(fs: &dyn FileSystem, folder: &Path) -> Result<(LogReport, LogReader), OpenError> {
    let scan = LogScan::of(fs, folder, 0)?;
    let reader = LogReader::new(scan.index);
    let report = LogReport {
        first_index: reader.first_index(),
        last_index: reader.last_index(),
        purged: reader.purged(),
        ..scan.report
    };
    Ok((report, reader))
}
