//! One pass over the archives, oldest first.
//!
//! Invariant: each archive continues the earlier ones. If it continues the same log, its tree, cut to
//! the previous checkpoint's size, must have that checkpoint's root. If it begins a new log, it must
//! name a backup whose root occurs in an earlier log. Otherwise a cluster could rewrite its past
//! between two exports, and both archives would pass.
//!
//! Invariant: only signed leaves accuse the cluster. A [`Violation`] is held back until the whole
//! archive has hashed to its signed root. Otherwise a damaged or edited file would look like proof
//! of two holders.

use std::collections::BTreeMap;
use std::io::BufRead;

use epoch_core::{Pins, Trust};

use super::log::AuditedLog;
use super::rivals::Rivals;
use super::rules::Inherited;
use crate::archive::Lines;
use crate::{ArchiveError, BackupEnd, Checkpoint, Edge, Leaf, append_line};

/// What later leaves claim about earlier ones. The first pass collects it, and the second checks it.
#[derive(Default)]
pub(super) struct Hindsight {
    /// The backups that later logs were restored from.
    backups: Vec<BackupEnd>,
    /// The inherited grants, keyed by a log's origin and the number of its first archived leaf.
    inherited: BTreeMap<(String, u64), Inherited>,
    pub(super) rivals: Rivals,
}

impl Hindsight {
    pub(super) fn needs_second_pass(&self) -> bool {
        !self.backups.is_empty() || self.inherited.values().any(|grants| !grants.is_empty())
    }
}

/// A fork of the log, or a broken rule. Unlike damage to a file, it proves a fault of the cluster.
struct Violation(ArchiveError);

/// What the archives so far have shown.
pub(super) struct Pass {
    /// Tracks the trust bundles of the archives so far.
    trust: Trust,
    /// The logs so far, oldest first. Only the last one can be continued.
    pub(super) logs: Vec<AuditedLog>,
    pub(super) hindsight: Hindsight,
}

impl Pass {
    pub(super) fn new(pins: &Pins, hindsight: Hindsight) -> Self {
        Self {
            trust: Trust::new(pins.clone()),
            logs: Vec::new(),
            hindsight,
        }
    }

    /// Checks the next archive.
    pub(super) fn add(&mut self, source: impl BufRead) -> Result<(), ArchiveError> {
        let mut lines = Lines::new(source);
        let head = lines.head()?.verify(self.trust.pins())?;
        // Keys that an earlier archive shows as retired or replaced must not sign a later one.
        self.trust
            .adopt(&head.chain)
            .map_err(ArchiveError::OtherChain)?;

        let first = head.start.size();
        let size = head.note.checkpoint.size;
        let origin = &head.note.checkpoint.origin;
        let earlier = self.logs.pop_if(|log| log.end().origin == *origin);
        let previous = earlier.as_ref().map(|log| log.end().clone());
        let previous_size = previous.as_ref().map_or(first, |end| end.size);
        let (mut log, first_unchecked) = match earlier {
            Some(log) if log.first <= first => (AuditedLog { head, ..log }, previous_size),
            // An archive that begins before the earlier archives contains all their leaves, so start
            // the log's audit again from this archive.
            Some(_) | None => (AuditedLog::new(head), first),
        };

        let violation = self.read_leaves(&mut log, lines, previous.as_ref(), first_unchecked)?;
        if size < previous_size {
            return Err(ArchiveError::Shortened {
                size,
                before: previous_size,
            });
        }
        // Report a hole first: missing leaves make a correct log seem to break the rules.
        log.require_no_hole(previous_size, first)?;
        if let Some(Violation(error)) = violation {
            return Err(error);
        }

        let follows_restore = previous.is_none() && !self.logs.is_empty();
        if follows_restore {
            log.lost = Some(self.link_restore(&log)?);
            self.mark_replaced_by(&log);
        }
        self.logs.push(log);
        Ok(())
    }

    /// Hashes all leaves. Checks the rules only from leaf `first_unchecked` on, because archives may
    /// overlap. Returns the first violation. An error means that the file is unreadable or damaged.
    fn read_leaves(
        &mut self,
        log: &mut AuditedLog,
        mut lines: Lines<impl BufRead>,
        previous: Option<&Checkpoint>,
        first_unchecked: u64,
    ) -> Result<Option<Violation>, ArchiveError> {
        let origin = log.end().origin.clone();
        let hindsight = &mut self.hindsight;
        let inherited = hindsight
            .inherited
            .entry((origin.clone(), log.first))
            .or_default();
        let known = KnownRoots {
            origin: &origin,
            previous,
            backups: &hindsight.backups,
        };

        let mut edge = log.head.start.clone();
        let mut violation = known.fork_at(&edge);
        while let Some((line, text)) = lines.next()? {
            let number = edge.size();
            let leaf =
                append_line(&mut edge, text).map_err(|why| ArchiveError::Line { line, why })?;
            if violation.is_none() && number >= first_unchecked {
                if let Err(why) = log.rules.check(number, &leaf, inherited) {
                    violation = Some(Violation(ArchiveError::Rule { number, line, why }));
                }
                log.extend_period(leaf.time_ms());
                hindsight.rivals.add(&origin, &leaf);
                if let Leaf::Begun { backup, .. } = leaf {
                    log.backup = backup;
                }
            }
            if violation.is_none() {
                violation = known.fork_at(&edge);
            }
        }
        log.head.check_end(&edge)?;
        Ok(violation)
    }

    /// Searches the earlier logs for the backup that a new log was restored from. Returns how many of
    /// the earlier log's leaves the backup lacked.
    fn link_restore(&mut self, log: &AuditedLog) -> Result<u64, ArchiveError> {
        // Only leaf 0 names the backup.
        log.require_no_hole(0, log.first)?;
        let backup = log.backup.as_ref().ok_or(ArchiveError::Unrelated)?;
        let old = self
            .logs
            .iter()
            .find(|old| old.end().origin == backup.origin)
            .ok_or(ArchiveError::Unrelated)?;
        // The backup must end within the archived leaves, or the second pass could not check its
        // root.
        old.require_no_hole(backup.size, old.first)?;
        old.require_no_hole(old.end().size, backup.size)?;
        self.hindsight.backups.push(backup.clone());
        Ok(old.end().size - backup.size)
    }

    /// Records in each earlier log that it was replaced at the time when `new` began, unless another
    /// log replaced it sooner.
    fn mark_replaced_by(&mut self, new: &AuditedLog) {
        let Some((begun_ms, _)) = new.period_ms else {
            return;
        };
        for old in &mut self.logs {
            old.replaced_ms = Some(old.replaced_ms.unwrap_or(begun_ms).min(begun_ms));
        }
    }
}

/// The roots that other archives state for the log `origin`.
struct KnownRoots<'a> {
    origin: &'a str,
    /// The checkpoint of this log's previous archive.
    previous: Option<&'a Checkpoint>,
    /// The restored backups, of any log.
    backups: &'a [BackupEnd],
}

impl KnownRoots<'_> {
    /// Returns a violation if the log has forked: another archive states a different root for a tree of
    /// the same size as `edge`.
    fn fork_at(&self, edge: &Edge) -> Option<Violation> {
        let size = edge.size();
        if let Some(previous) = self.previous
            && previous.size == size
            && previous.root != edge.root()
        {
            return Some(Violation(ArchiveError::Forked(size)));
        }
        let backup_differs = self
            .backups
            .iter()
            .filter(|backup| backup.size == size && backup.origin == self.origin)
            .any(|backup| backup.root != edge.root().to_string());
        backup_differs.then_some(Violation(ArchiveError::OtherBackup(size)))
    }
}
