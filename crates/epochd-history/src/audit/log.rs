//! The result of an audit, for one log.

use super::rules::Rules;
use crate::{ArchiveError, BackupEnd, Checkpoint, SignedHead};

/// What the archives of one log prove.
#[derive(Debug)]
pub struct AuditedLog {
    /// The head of the log's last archive. Its checkpoint covers the earlier archives too.
    pub head: SignedHead,
    /// The number of the first leaf that was checked.
    pub first: u64,
    /// The times of the first and the last leaf, if there are any.
    pub period_ms: Option<(u64, u64)>,
    /// The backup that the log was restored from.
    pub backup: Option<BackupEnd>,
    /// How many of the previous log's archived leaves were missing from the restored backup. `None` if
    /// there is no archive of the previous log.
    pub lost: Option<u64>,
    /// The time at which a restore began a later log, if the archives contain such a log.
    pub replaced_ms: Option<u64>,
    pub(super) rules: Rules,
}

impl AuditedLog {
    pub(super) fn new(head: SignedHead) -> Self {
        Self {
            first: head.start.size(),
            head,
            period_ms: None,
            backup: None,
            lost: None,
            replaced_ms: None,
            rules: Rules::default(),
        }
    }

    /// The log's last checkpoint.
    #[must_use]
    pub fn end(&self) -> &Checkpoint {
        &self.head.note.checkpoint
    }

    /// Whether this log has leaves that were written after a later log had begun.
    #[must_use]
    pub fn outlived_restore(&self) -> bool {
        let times = self.period_ms.zip(self.replaced_ms);
        times.is_some_and(|((_, last_ms), replaced_ms)| last_ms > replaced_ms)
    }

    /// Returns how many grants begin in the log's archives, and do not end in them.
    #[must_use]
    pub fn unended(&self) -> usize {
        self.rules.held_count()
    }

    /// Extends the period to a leaf's time.
    pub(super) fn extend_period(&mut self, time_ms: u64) {
        let first_ms = self.period_ms.map_or(time_ms, |(first_ms, _)| first_ms);
        self.period_ms = Some((first_ms, time_ms));
    }

    /// Fails if leaves are missing between a part of this log that ends at size `end`, and a part
    /// that begins with leaf `next`.
    pub(super) fn require_no_hole(&self, end: u64, next: u64) -> Result<(), ArchiveError> {
        if end < next {
            return Err(ArchiveError::Hole {
                origin: self.end().origin.clone(),
                first: end,
                last: next - 1,
            });
        }
        Ok(())
    }
}
