//! Drives the state machine with random commands, leader changes, clock steps and rollbacks.

mod recording;

use std::collections::BTreeMap;

use super::consistent::consistent;
use super::load::reloaded;
use super::machine::{WALL_MS, empty_state};
use super::oracle::{ApplyFn, Oracle, Transition};
use super::random::{CommandSource, Random, Workload};
use super::restore::check_restore;
use super::shadow::Shadow;
use super::{CheckResult, named};
use crate::{Batch, Changes, Command, EntryId, ForeignLeadership, Leadership, Outcome, State};
use recording::{RunRecording, SurvivingRecording};

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// How often each rare event happened.
pub(super) type RareEvents = BTreeMap<&'static str, u64>;

pub(super) struct RandomRun<'a> {
    apply: ApplyFn<'a>,
    random: Random,
    source: CommandSource,
    state: State,
    replica: State,
    index: u64,
    leadership: Leadership,
    /// The leader's clock.
    wall_ms: u64,
    /// Whether the leader trusts its clock.
    knows_time: bool,
    /// Whether any batch has carried the time since the leader began to trust its clock.
    time_is_logged: bool,
    /// The highest replicated time, across rollbacks.
    now_ms_max: u64,
    /// Commands that are not in the log yet, each with the time it was sent.
    pending: Vec<(u64, Command)>,
    recording: RunRecording,
    /// The state, log index and recording that the next rollback returns to.
    rollback_point: Option<(State, u64, SurvivingRecording)>,
    oracle: Oracle,
    /// What the state cache holds.
    shadow: Shadow,
    /// Changes that no save has written yet.
    unwritten: Vec<Changes>,
    rare_events: RareEvents,
}

impl<'a> RandomRun<'a> {
    pub(super) fn new(seed: u64, workload: Workload, apply: ApplyFn<'a>) -> Self {
        let mut state = empty_state();
        if workload.sweeps {
            let format = match (workload.sets, workload.orders_writes) {
                (true, _) => crate::Format::SIXTH,
                (false, true) => crate::Format::FIFTH,
                (false, false) => crate::Format::FOURTH,
            };
            state.rows.format.put((), crate::FormatRow { format });
        }
        let replica = state.clone();
        state.track_changes();
        Self {
            apply,
            random: Random::new(seed),
            source: CommandSource::new(workload),
            replica,
            oracle: Oracle::of(&state),
            shadow: Shadow::of(&state),
            state,
            index: 0,
            leadership: Leadership { term: 1, node: 1 },
            wall_ms: WALL_MS,
            knows_time: true,
            time_is_logged: false,
            now_ms_max: 0,
            pending: Vec::new(),
            recording: RunRecording::default(),
            rollback_point: None,
            unwritten: Vec::new(),
            rare_events: RareEvents::new(),
        }
    }

    /// Runs until the first failed check. The error starts with the name of that check.
    pub(super) fn run(mut self, steps: u64) -> CheckResult<RareEvents> {
        // One run in eight ends in the year 2248, when the epochs run out.
        let last_year = self.random.one_in(8).then_some(steps - steps / 10);
        for step in 0..steps {
            self.pass_time();
            if Some(step) == last_year {
                self.wall_ms = (1 << 43) - 1;
            }
            for _ in 0..self.random.below(3) {
                let random = &mut self.random;
                let state = &self.state;
                let command = self.source.command(random, state, self.wall_ms);
                self.pending.push((self.recording.sent(&command), command));
            }
            match self.random.below(400) {
                0 => self.set_rollback_point()?,
                1 => self.roll_back()?,
                2..4 => self.reload()?,
                4..14 => self.change_leader(),
                14..24 => self.foreign_batch()?,
                _ => self.batch()?,
            }
            if self.random.one_in(12) {
                self.save_to_cache()?;
            }
            // Checking the whole recording is costly, but early checks end a failing run sooner.
            if step.is_power_of_two() || step + 1 == steps {
                self.recording.check().map_err(|found| found.to_string())?;
            }
        }
        Ok(self.rare_events)
    }

    fn count(&mut self, what: &'static str) {
        *self.rare_events.entry(what).or_default() += 1;
    }

    fn pass_time(&mut self) {
        self.wall_ms += match self.random.below(1_000) {
            0 => 8 * DAY_MS,
            1..6 => self.random.below(3_600_000),
            6..200 => 1,
            _ => 0,
        };
        // Set the clock back only after a batch has carried the time, because the design assumes
        // that the clock is correct for the first such batch.
        if self.random.one_in(150) && self.time_is_logged {
            self.wall_ms -= self.random.below(1_200_000);
        }
        // This simulates a change to a leader that does, or does not, know the time.
        if self.random.one_in(if self.knows_time { 200 } else { 20 }) {
            self.knows_time = !self.knows_time;
            self.time_is_logged = false;
            self.count("changes of clock trust");
        }
    }

    fn change_leader(&mut self) {
        let node = 1 + self.random.below(3);
        let term = self.leadership.term + u64::from(node <= self.leadership.node);
        self.leadership = Leadership { term, node };
    }

    /// Returns the next log entry, with up to four pending commands and the times they were sent.
    fn next_entry(&mut self) -> (EntryId, Batch, Vec<u64>) {
        self.index += 1;
        let leadership = self.leadership;
        let index = self.index;
        let count = usize::try_from(self.random.below(5)).unwrap();
        let (sent, commands) = self.pending.drain(..count.min(self.pending.len())).unzip();
        let batch = Batch {
            leadership,
            wall_ms: self.knows_time.then_some(self.wall_ms),
            commands,
        };
        (EntryId { leadership, index }, batch, sent)
    }

    /// Checks that a batch that another leader stamped has no effect. Its callers then retry.
    fn foreign_batch(&mut self) -> CheckResult {
        let (entry, mut batch, sent) = self.next_entry();
        batch.leadership.node += 1;
        batch.wall_ms = batch.wall_ms.map(|wall_ms| wall_ms + 1_000);
        let before = self.state.clone();
        let result = (self.apply)(&mut self.state, entry, &batch);
        let void = result == Err(ForeignLeadership) && self.state == before;
        ensure!(void, "foreign batch: {batch:?} took effect");
        self.count("foreign batches");
        self.pending.extend(sent.into_iter().zip(batch.commands));
        Ok(())
    }

    fn batch(&mut self) -> CheckResult {
        let (entry, batch, sent) = self.next_entry();
        self.time_is_logged = self.knows_time;
        let before = self.state.clone();
        let applied = (self.apply)(&mut self.state, entry, &batch);
        let agree = applied == (self.apply)(&mut self.replica, entry, &batch)
            && self.state.hash() == self.replica.hash()
            && (!self.random.one_in(20) || self.state == self.replica);
        ensure!(agree, "replicas: they differ after {batch:?}");
        let applied = named("apply", applied)?;
        let step = Transition {
            before: &before,
            after: &self.state,
            entry,
            batch: &batch,
            outcomes: &applied.outcomes,
            events: &applied.events,
        };
        self.oracle.check(&step, self.apply)?;
        // Skip this check, the slowest, after an empty batch. Any damage from that batch lasts
        // until the next command, and is found then.
        if !batch.commands.is_empty() {
            consistent(&self.state)?;
        }
        self.recording.applied(&step);
        self.source.observe(&applied.events);
        self.now_ms_max = self.now_ms_max.max(self.state.now_ms());
        if self.state.needs_sweep() {
            self.count("entries that leave a session half ended");
        }
        self.count_bundles(&before);
        for ((sent, command), outcome) in sent.into_iter().zip(batch.commands).zip(applied.outcomes)
        {
            let lost = self.random.one_in(6);
            let grants = match &outcome {
                Outcome::Granted { grant, .. } => std::slice::from_ref(grant),
                Outcome::GrantedMany { grants, .. } => grants,
                _ => &[],
            };
            for grant in grants {
                self.recording.answered(&self.state, grant, sent, lost);
            }
            self.source.answered(command, &outcome, lost);
        }
        Ok(())
    }

    fn count_bundles(&mut self, before: &State) {
        if let (Some(old), Some(new)) = (before.bundle(), self.state.bundle())
            && old != new
            && !new.names_signer(new.bundle().terms().root.id())
        {
            let mut keys = new.bundle().keys().iter();
            if keys.any(|key| old.bundle().find(key.key.id()).is_none()) {
                self.count("keys added by nodes");
            }
            self.count("bundles signed by nodes");
        }
    }

    fn set_rollback_point(&mut self) -> CheckResult {
        let recording = self.recording.surviving.clone();
        self.rollback_point = Some((self.state.clone(), self.index, recording));
        named("restore", check_restore(&self.state))
    }

    /// Silently rolls back all disks. Clocks are correct, so the next batch is later than all
    /// earlier ones.
    fn roll_back(&mut self) -> CheckResult {
        let Some(point) = self.rollback_point.take() else {
            return Ok(());
        };
        self.recording.check().map_err(|found| found.to_string())?;
        self.count("rollbacks");
        (self.state, self.index, self.recording.surviving) = point;
        self.replica = self.state.clone();
        self.state.track_changes();
        self.shadow = Shadow::of(&self.state);
        self.oracle = Oracle::of(&self.state);
        self.unwritten.clear();
        // Time can stand still in this run, so more than 1,024 handovers in a millisecond can carry
        // a scope's epochs ahead of the time. Real clocks would have passed those epochs, so move
        // the clock past them.
        let later = self.now_ms_max.max(self.recording.highest_epoch_ms()) + 1;
        self.wall_ms = self.wall_ms.max(later);
        // Start with an empty batch, as a new leader does. If that batch carries no time, nothing
        // is granted until a later batch does.
        self.knows_time = self.random.one_in(2);
        let pending = std::mem::take(&mut self.pending);
        self.batch()?;
        self.pending = pending;
        Ok(())
    }

    /// Replaces the state by a copy that is loaded from its stored rows. If the copy differs in a
    /// way that `==` misses, a later check then fails.
    fn reload(&mut self) -> CheckResult {
        let loaded = named("reload", reloaded(&self.state))?;
        let same = loaded == self.state && loaded.hash() == self.state.hash();
        ensure!(same, "reload: the state changed");
        self.unwritten.push(self.state.take_changes());
        self.state = loaded;
        self.state.track_changes();
        Ok(())
    }

    /// One save in four is put off until the next.
    fn save_to_cache(&mut self) -> CheckResult {
        self.unwritten.push(self.state.take_changes());
        if !self.random.one_in(4) {
            for changes in self.unwritten.drain(..) {
                self.shadow.follow(&self.state, &changes);
            }
            let complete = self.shadow == Shadow::of(&self.state);
            ensure!(complete, "changes: a changed row was not recorded");
        }
        Ok(())
    }
}
