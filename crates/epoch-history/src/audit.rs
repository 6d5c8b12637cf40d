//! Checks a series of archives against a pin, and against each other.

use std::collections::BTreeMap;
use std::io::{self, BufRead};

use epoch_core::{Pin, Trust};

use crate::archive::Lines;
use crate::rivals::Rivals;
use crate::rules::{Inherited, Rules};
use crate::{ArchiveError, BackupEnd, Checkpoint, Edge, Leaf, SignedHead, append_line};

/// What the archives of one log prove.
#[derive(Debug)]
pub struct AuditedLog {
    /// The head of its last archive. That checkpoint covers the earlier archives too.
    pub head: SignedHead,
    /// The number of the first leaf that was checked.
    pub first: u64,
    /// The times of the first and the last leaf, if there are any.
    pub period_ms: Option<(u64, u64)>,
    /// The backup that it was restored from.
    pub backup: Option<BackupEnd>,
    /// How many archived leaves that backup lacked. `None` without an archive of its log.
    pub lost: Option<u64>,
    /// When a restore began a later log, if the archives have one.
    pub replaced_ms: Option<u64>,
    rules: Rules,
}

/// Checks archives, oldest first. Each may be opened twice. Returns one result for each log.
///
/// # Errors
/// The first archive that fails, and why. Two holders in different logs count against the last one.
pub fn audit<'a, A, R: BufRead>(
    pin: &Pin,
    archives: &'a [A],
    open: impl Fn(&'a A) -> io::Result<R>,
) -> Result<Vec<AuditedLog>, (&'a A, ArchiveError)> {
    let pass = |hindsight| {
        let (trust, logs) = (Trust::new(pin.clone()), Vec::new());
        let mut pass = Pass {
            trust,
            logs,
            hindsight,
        };
        for archive in archives {
            let source = open(archive).map_err(|error| (archive, error.into()))?;
            pass.add(source).map_err(|error| (archive, error))?;
        }
        Ok(pass)
    };
    let Pass {
        logs,
        mut hindsight,
        ..
    } = pass(Hindsight::default())?;
    if hindsight.backups.is_empty() && hindsight.inherited.values().all(Inherited::is_empty) {
        return Ok(logs);
    }
    if logs.iter().any(AuditedLog::outlived_restore) {
        hindsight.rivals = Rivals::among(&logs);
    }
    let Pass {
        logs, hindsight, ..
    } = pass(hindsight)?;
    match archives.last().zip(hindsight.rivals.finish()) {
        Some(failure) => Err(failure),
        None => Ok(logs),
    }
}

/// What later leaves claim about earlier ones. A second pass checks it.
#[derive(Default)]
struct Hindsight {
    backups: Vec<BackupEnd>,
    /// By origin and first leaf.
    inherited: BTreeMap<(String, u64), Inherited>,
    rivals: Rivals,
}

struct Pass {
    trust: Trust,
    logs: Vec<AuditedLog>,
    hindsight: Hindsight,
}

impl Pass {
    fn add(&mut self, source: impl BufRead) -> Result<(), ArchiveError> {
        let mut lines = Lines::new(source);
        let head = lines.head()?.verify(self.trust.pin())?;
        // So keys that an earlier archive shows as retired sign no later one.
        let adopted = self.trust.adopt(&head.chain);
        adopted.map_err(ArchiveError::OtherChain)?;
        let (first, Checkpoint { origin, size, .. }) = (head.start.size(), &head.note.checkpoint);
        let earlier = self.logs.pop_if(|log| log.end().origin == *origin);
        let previous = earlier.as_ref().map(|log| log.end().clone());
        let (size, before) = (*size, previous.as_ref().map_or(first, |it| it.size));
        // If this archive reaches further back than the earlier ones, it has all their leaves.
        let (mut log, unchecked) = match earlier.filter(|log| log.first <= first) {
            Some(log) => (AuditedLog { head, ..log }, before),
            None => (AuditedLog::new(head), first),
        };
        let finding = self.read(&mut log, lines, previous.as_ref(), unchecked)?;
        if size < before {
            return Err(ArchiveError::Shortened { size, before });
        }
        log.require_no_hole(before, first)?;
        finding?;
        if previous.is_none() && !self.logs.is_empty() {
            log.lost = Some(self.link_restore(&log)?);
            let begun_ms = log.period_ms.map(|(first_ms, _)| first_ms);
            for old in &mut self.logs {
                old.replaced_ms = old.replaced_ms.into_iter().chain(begun_ms).min();
            }
        }
        self.logs.push(log);
        Ok(())
    }

    /// The outer error is damage. The inner one accuses the cluster, so it counts only once the root
    /// has shown that the nodes signed these leaves.
    fn read(
        &mut self,
        log: &mut AuditedLog,
        mut lines: Lines<impl BufRead>,
        previous: Option<&Checkpoint>,
        unchecked: u64,
    ) -> Result<Result<(), ArchiveError>, ArchiveError> {
        let Hindsight {
            backups,
            inherited,
            rivals,
        } = &mut self.hindsight;
        let origin = log.end().origin.clone();
        let inherited = inherited.entry((origin.clone(), log.first)).or_default();
        let compare = |edge: &Edge| {
            let size = edge.size();
            if previous.is_some_and(|it| it.size == size && it.root != edge.root()) {
                return Err(ArchiveError::Forked(size));
            }
            let mut here = backups.iter().filter(|it| it.size == size);
            match here.any(|it| it.origin == origin && it.root != edge.root().to_string()) {
                true => Err(ArchiveError::OtherBackup(size)),
                false => Ok(()),
            }
        };
        let mut edge = log.head.start.clone();
        let mut finding = compare(&edge);
        while let Some((line, text)) = lines.next()? {
            let number = edge.size();
            let leaf = append_line(&mut edge, text);
            let leaf = leaf.map_err(|why| ArchiveError::Line { line, why })?;
            if finding.is_ok() && number >= unchecked {
                let checked = log.rules.check(number, &leaf, inherited);
                finding = checked.map_err(|why| ArchiveError::Rule { number, line, why });
                log.period_ms.get_or_insert((leaf.time_ms(), 0)).1 = leaf.time_ms();
                rivals.add(&origin, &leaf);
                if let Leaf::Begun { backup, .. } = leaf {
                    log.backup = backup;
                }
            }
            finding = finding.and_then(|()| compare(&edge));
        }
        log.head.check_end(&edge).map(|()| finding)
    }

    /// Finds the backup of a new log in the earlier logs. Returns how many leaves it lacked.
    fn link_restore(&mut self, log: &AuditedLog) -> Result<u64, ArchiveError> {
        log.require_no_hole(0, log.first)?;
        let backup = log.backup.as_ref().ok_or(ArchiveError::Unrelated)?;
        let old = self.logs.iter().find(|it| it.end().origin == backup.origin);
        let old = old.ok_or(ArchiveError::Unrelated)?;
        old.require_no_hole(backup.size, old.first)?;
        old.require_no_hole(old.end().size, backup.size)?;
        self.hindsight.backups.push(backup.clone());
        Ok(old.end().size - backup.size)
    }
}

impl AuditedLog {
    fn new(head: SignedHead) -> Self {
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

    /// Its last checkpoint.
    #[must_use]
    pub fn end(&self) -> &Checkpoint {
        &self.head.note.checkpoint
    }

    /// Whether it has leaves from after a later log began.
    #[must_use]
    pub fn outlived_restore(&self) -> bool {
        let times = self.period_ms.zip(self.replaced_ms);
        times.is_some_and(|((_, last_ms), replaced_ms)| last_ms > replaced_ms)
    }

    /// How many grants begin in its archives, and do not end in them.
    #[must_use]
    pub fn unended(&self) -> usize {
        self.rules.held_count()
    }

    /// Fails if there are leaves from `first` up to `end`.
    fn require_no_hole(&self, first: u64, end: u64) -> Result<(), ArchiveError> {
        let origin = self.end().origin.clone();
        match (first..end).next_back() {
            Some(last) => Err(ArchiveError::Hole {
                origin,
                first,
                last,
            }),
            None => Ok(()),
        }
    }
}
