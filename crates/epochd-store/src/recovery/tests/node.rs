//! Takes one node's storage through many crashes, and checks the result of each start.

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use epochd_machine::{Changes, State};

use super::model::{CommittedLog, meta};
use super::{LOG_OPTIONS, complete, paths};
use crate::recovery::{Recovered, StateSource, recover};
use crate::state_cache::{Base, Saved};
use crate::testing::{copy_folder, damage_folder, fresh_state, memory_folder};
use crate::{SimFs, SplitMix};

/// A planted bug, which proves that the checks work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StorageBug {
    /// The log is purged up to the newer snapshot instead of the earlier.
    PurgeToNewest,
    /// A save that extends a chain does not advance the position in its head.
    StaleHead,
    /// A new chain lacks the changes between its snapshot and the first save.
    LostChanges,
    /// The disk skips one sync in fifty.
    SkippedSyncs,
}

/// What happens to the disk between processes, besides the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExtraDamage {
    None,
    /// The state cache's folder is damaged or lost.
    StateCache,
    /// The newest snapshot is damaged, and the state cache is often lost too. In this mode the node
    /// never installs a peer's snapshot, because its log would then begin at that snapshot, and it
    /// would have no earlier state to fall back on.
    NewestSnapshot,
}

/// Records which cases a run has reached. A run proves nothing about a case that it has not
/// reached.
#[derive(Debug, Default)]
pub(super) struct RunCoverage {
    from_state_cache: bool,
    from_snapshot: bool,
    crashed_start: bool,
    damaged_snapshot: bool,
    chain_begun: bool,
    chain_extended: bool,
}

impl RunCoverage {
    /// Whether the run has reached exactly the cases that `damage` allows.
    pub(super) fn is_complete(&self, damage: ExtraDamage) -> bool {
        self.from_state_cache
            && self.from_snapshot
            && self.crashed_start
            && self.chain_begun
            && self.chain_extended
            && self.damaged_snapshot == (damage == ExtraDamage::NewestSnapshot)
    }
}

pub(super) struct CrashingNode<'a> {
    random: SplitMix,
    model: CommittedLog,
    fs: SimFs,
    root: tempfile::TempDir,
    /// Numbers the state cache's folder: each process gets a new one.
    folder: u64,
    /// The log index of a saved state cache that is known to have survived the crash.
    saved: Option<u64>,
    /// The highest acknowledged index.
    acknowledged: Option<u64>,
    bug: Option<StorageBug>,
    damage: ExtraDamage,
    coverage: &'a mut RunCoverage,
}

struct NodeProcess {
    store: Recovered,
    applied: Option<u64>,
    /// The index after which the state's tracked changes begin.
    since: Option<u64>,
}

/// Why a process stopped.
enum ProcessEnd {
    Crash,
    Violation(String),
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), ProcessEnd> {
    let violation = || ProcessEnd::Violation(violation());
    holds.ok_or_else(violation)
}

impl<'a> CrashingNode<'a> {
    pub(super) fn new(
        seed: u64,
        bug: Option<StorageBug>,
        damage: ExtraDamage,
        coverage: &'a mut RunCoverage,
    ) -> Self {
        let fs = SimFs::new(seed);
        if bug == Some(StorageBug::SkippedSyncs) {
            fs.skip_syncs(50);
        }
        Self {
            random: SplitMix::new(seed),
            model: CommittedLog::new(seed),
            fs,
            root: memory_folder(),
            folder: 0,
            saved: None,
            acknowledged: None,
            bug,
            damage,
            coverage,
        }
    }

    /// Starts, works, and crashes at a random disk operation. The error is a violated promise.
    pub(super) fn run_process(&mut self) -> Result<(), String> {
        // Often crash during the start, which takes about ten operations.
        let operations = if self.random.below(4) == 0 { 12 } else { 250 };
        self.fs.crash_at(1 + self.random.below(operations));
        let mut process = None;
        let end = self.start().and_then(|started| {
            let process = process.insert(started);
            loop {
                self.work(process)?;
            }
        });
        if let Err::<(), _>(ProcessEnd::Violation(violation)) = end {
            return Err(violation);
        }
        self.power_off(process);
        Ok(())
    }

    fn state_cache(&self) -> PathBuf {
        self.root.path().join(format!("checkpoint-{}", self.folder))
    }

    /// A copy of the state cache's folder as of its last sync.
    fn synced(&self) -> PathBuf {
        self.root.path().join("synced")
    }

    /// Recovers, checks the result, and applies the log.
    fn start(&mut self) -> Result<NodeProcess, ProcessEnd> {
        let recovery = recover(
            &paths(&self.fs, self.state_cache()),
            LOG_OPTIONS,
            fresh_state(),
        );
        if recovery.is_err() {
            self.coverage.crashed_start = true;
            // Recovery discards a state cache whose snapshot it cannot read.
            self.saved = None;
        }
        let mut store = complete(self.alive(recovery)?).map_err(ProcessEnd::Violation)?;
        self.coverage.from_state_cache |= store.source == StateSource::Checkpoint;
        self.coverage.from_snapshot |= store.source == StateSource::Snapshot;
        self.coverage.damaged_snapshot |= !store.snapshots.damaged().is_empty();
        let applied = store.meta.as_ref().map(|meta| meta.index);
        let last = store.log.last_index().max(applied);
        let saved = self.saved;
        let acknowledged = self.acknowledged;
        ensure(applied >= saved, || {
            format!("{saved:?} was checkpointed, {applied:?} is left")
        })?;
        ensure(last >= acknowledged, || {
            format!("{acknowledged:?} was acknowledged, {last:?} is left")
        })?;
        // At its start, a node reports its last entry to the leader, so that entry counts as
        // acknowledged.
        self.acknowledged = last;
        if let Some(index) = applied {
            ensure(store.meta == Some(meta(index)), || "wrong metadata".into())?;
            self.check_hash(&store.state, index)?;
            if store.log.last_index() < applied {
                self.purge(&mut store, index)?;
            }
        }
        store.state.track_changes();
        let next = applied.map_or(0, |index| index + 1);
        let entries = self.alive(store.log.reader().read(next..u64::MAX, u64::MAX))?;
        let expected = last.map_or(Vec::new(), |last| self.model.entries(next..=last));
        ensure(entries == expected, || format!("wrong entries from {next}"))?;
        let since = applied;
        let mut process = NodeProcess {
            store,
            applied,
            since,
        };
        for (index, _) in entries {
            self.apply(&mut process, index)?;
        }
        Ok(process)
    }

    fn work(&mut self, process: &mut NodeProcess) -> Result<(), ProcessEnd> {
        match self.random.below(100) {
            0..70 => self.append(process),
            70..80 => self.save_state_cache(process),
            80..87 => self.write_snapshot(process),
            87..95 => {
                let snapshots = &process.store.snapshots;
                let index = match self.bug {
                    Some(StorageBug::PurgeToNewest) => {
                        snapshots.newest().map(|newest| newest.meta.index)
                    }
                    _ => snapshots.purgeable(),
                };
                index.map_or(Ok(()), |index| self.purge(&mut process.store, index))
            }
            _ if self.damage == ExtraDamage::NewestSnapshot => self.append(process),
            _ => self.install(process),
        }
    }

    fn append(&mut self, process: &mut NodeProcess) -> Result<(), ProcessEnd> {
        let first = process.applied.map_or(0, |index| index + 1);
        let last = first + self.random.below(4);
        self.model.extend_to(last);
        self.alive(process.store.log.append(&self.model.entries(first..=last)))?;
        self.acknowledged = Some(last);
        (first..=last).try_for_each(|index| self.apply(process, index))
    }

    fn apply(&self, process: &mut NodeProcess, index: u64) -> Result<(), ProcessEnd> {
        self.model.apply(&mut process.store.state, index);
        process.applied = Some(index);
        self.check_hash(&process.store.state, index)
    }

    fn save_state_cache(&mut self, process: &mut NodeProcess) -> Result<(), ProcessEnd> {
        let (Some(mut head), since) = (process.applied, process.since) else {
            return Ok(());
        };
        let Recovered {
            state,
            snapshots,
            state_cache,
            ..
        } = &mut process.store;
        let mut changes = state.take_changes();
        let base = snapshots.newest().map(|file| Base::from(&file.meta));
        let begins_chain = base.map(|base| base.index) == since;
        match self.bug {
            Some(StorageBug::StaleHead) if !begins_chain => head = since.unwrap_or(head),
            Some(StorageBug::LostChanges) if begins_chain => changes = Changes::default(),
            _ => {}
        }
        let saved = state_cache.save(state, &meta(head), since, &changes, base, &mut || ());
        self.saved = process.applied;
        process.since = process.applied;
        match saved.map_err(|error| ProcessEnd::Violation(format!("{error:?}")))? {
            Saved::Nothing => self.saved = None,
            Saved::Appended { .. } => self.coverage.chain_extended = true,
            Saved::Begun { .. } => self.coverage.chain_begun = true,
        }
        replace_folder(&self.state_cache(), &self.synced());
        Ok(())
    }

    fn write_snapshot(&mut self, process: &mut NodeProcess) -> Result<(), ProcessEnd> {
        self.save_state_cache(process)?;
        if let Some(meta) = process.applied.map(meta) {
            let store = &process.store;
            self.alive(store.snapshots.write(&store.state, &meta, &mut || ()))?;
        }
        Ok(())
    }

    /// Installs the snapshot of a peer that is ahead.
    fn install(&mut self, process: &mut NodeProcess) -> Result<(), ProcessEnd> {
        let index = process.applied.unwrap_or(0) + 1 + self.random.below(40);
        self.model.extend_to(index);
        let mut incoming = self.alive(process.store.snapshots.receive())?;
        for chunk in self.model.snapshot_bytes(index).chunks(1_000) {
            self.alive(incoming.append(chunk))?;
        }
        let (_, mut state) = self.alive(incoming.finish(|found, _| *found == meta(index)))?;
        self.check_hash(&state, index)?;
        self.purge(&mut process.store, index)?;
        self.acknowledged = Some(index);
        state.track_changes();
        process.store.state = state;
        process.applied = Some(index);
        process.since = Some(index);
        Ok(())
    }

    fn purge(&self, store: &mut Recovered, index: u64) -> Result<(), ProcessEnd> {
        self.alive(store.log.purge_to(index, "log id".into()).map(drop))
    }

    /// Returns a successful result unchanged. An error counts as a violation, unless the process
    /// has crashed.
    fn alive<T>(&self, result: Result<T, impl Debug>) -> Result<T, ProcessEnd> {
        result.map_err(|error| match self.fs.is_dead() {
            true => ProcessEnd::Crash,
            false => ProcessEnd::Violation(format!("{error:?}")),
        })
    }

    fn check_hash(&self, state: &State, index: u64) -> Result<(), ProcessEnd> {
        let matches = state.hash() == self.model.hash_at(index);
        ensure(matches, || format!("wrong state at index {index}"))
    }

    fn power_off(&mut self, process: Option<NodeProcess>) {
        if let Some(mut process) = process
            && self.random.coin()
        {
            // Simulate a crash during a save: part of the save reaches the disk, but none of it
            // counts as synced.
            let synced = self.root.path().join("synced-before");
            let saved = self.saved;
            replace_folder(&self.synced(), &synced);
            self.save_state_cache(&mut process).unwrap_or_default();
            replace_folder(&synced, &self.synced());
            self.saved = saved;
        }
        let seed = self.random.bits();
        self.fs = if self.random.below(3) == 0 {
            self.fs.restart_process()
        } else {
            self.fs.restart(seed)
        };
        self.power_off_state_cache();
        if self.damage == ExtraDamage::NewestSnapshot {
            self.damage_newest_snapshot();
        }
    }

    fn power_off_state_cache(&mut self) {
        let current = self.state_cache();
        let synced = self.synced();
        self.folder += 1;
        let next = self.state_cache();
        match self.random.below(3) {
            0 => replace_folder(&synced, &next),
            1 => replace_folder(&current, &next),
            _ => {
                mix_folders(&synced, &current, &next, &mut self.random);
                self.saved = None;
            }
        }
        let lost = match self.damage {
            ExtraDamage::None => false,
            ExtraDamage::StateCache => self.random.below(8) == 0,
            ExtraDamage::NewestSnapshot => self.random.coin(),
        };
        if self.damage != ExtraDamage::None {
            self.saved = None;
        }
        if lost {
            remove_folder(&next);
        } else if self.damage == ExtraDamage::StateCache
            && self.random.below(4) == 0
            && next.exists()
        {
            damage_folder(&next, &mut self.random);
        }
        remove_folder(&current);
        replace_folder(&next, &synced);
    }

    fn damage_newest_snapshot(&mut self) {
        let files = self.fs.files();
        let newest = files.iter().rfind(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with("snapshot-0")
        });
        if let Some(path) = newest
            && self.random.below(3) == 0
        {
            self.fs.overwrite(path, 70, b"damage").unwrap();
        }
    }
}

fn remove_folder(folder: &Path) {
    if folder.exists() {
        fs::remove_dir_all(folder).unwrap();
    }
}

fn replace_folder(from: &Path, to: &Path) {
    remove_folder(to);
    if from.exists() {
        copy_folder(from, to);
    }
}

/// Copies `new` to `to`, with each sector of each file taken at random from `old` or `new`.
fn mix_folders(old: &Path, new: &Path, to: &Path, random: &mut SplitMix) {
    if !new.exists() {
        return replace_folder(old, to);
    }
    copy_folder(new, to);
    for entry in fs::read_dir(new).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap();
        let (Ok(before), Ok(mut bytes)) = (fs::read(old.join(name)), fs::read(&path)) else {
            continue;
        };
        for (sector, before) in bytes.chunks_mut(512).zip(before.chunks(512)) {
            if random.coin() && before.len() == sector.len() {
                sector.copy_from_slice(before);
            }
        }
        fs::write(to.join(name), bytes).unwrap();
    }
}
