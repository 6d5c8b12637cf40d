//! These tests make random calls on a simulated disk that crashes or fails every few calls. Every
//! acknowledged call must survive, and an unacknowledged call must survive whole or not at all.
//!
//! `EPOCH_CRASHES` sets the number of crashes and `EPOCH_SEED` the seed. A failure prints the seed.

use super::model::{LogCall, LogModel};
use super::*;
use crate::testing::{index_below, number_from_env};
use crate::{File, SplitMix};

/// How many times one log crashes before the test moves on to a new log.
const CRASHES_PER_LOG: u64 = 12;
/// A process that has not crashed after this many calls ends normally.
const CALLS_MAX: u64 = 40;

/// Turns the simulated disk into the file system that the log uses.
type Mount = fn(&SimFs) -> Arc<dyn FileSystem>;

/// One log across many crashes.
struct CrashingLog {
    fs: SimFs,
    mount: Mount,
    random: SplitMix,
    options: LogOptions,
    /// What the log may hold when it is next opened.
    outcomes: Vec<LogModel>,
}

impl CrashingLog {
    fn new(seed: u64, mount: Mount) -> Self {
        let mut random = SplitMix::new(seed);
        let options = LogOptions {
            segment_bytes_max: (4 << 10) << random.below(4),
            cache_bytes_max: random.below(3) << 11,
        };
        Self {
            fs: SimFs::new(random.bits()),
            mount,
            random,
            options,
            outcomes: vec![LogModel::default()],
        }
    }

    /// Runs one process until it crashes. The error says what is wrong.
    fn run_process(&mut self) -> Result<(), String> {
        self.plan_fault();
        match Log::open((self.mount)(&self.fs), folder(), self.options) {
            Ok(log) => self.work(log)?,
            // A failed opening must leave the contents unchanged.
            Err(OpenError::Io(_) | OpenError::Locked(LockError::Io { .. })) => {}
            Err(refused) => return Err(refused.to_string()),
        }
        self.fs = if self.random.below(3) == 0 {
            self.fs.restart_process()
        } else {
            self.fs.restart(self.random.bits())
        };
        Ok(())
    }

    fn plan_fault(&mut self) {
        // Plan the fault for either the opening or a later call.
        let most = if self.random.coin() { 10 } else { 60 };
        let at = 1 + self.random.below(most);
        match self.random.below(6) {
            0 | 1 => self.fs.fail_at(at, DiskFault::Broken, Repeat::Once),
            2 => self.fs.fail_at(at, DiskFault::Full, Repeat::Once),
            _ => self.fs.crash_at(at),
        }
    }

    fn work(&mut self, mut log: Log) -> Result<(), String> {
        let mut model = LogModel::find(&self.outcomes, &log)?.clone();
        for _ in 0..CALLS_MAX {
            let call = self.call();
            match model.run(&call, &mut log) {
                Ok(()) => model.apply(&call),
                Err(_) => {
                    self.outcomes = model.after_crash_during(&call);
                    return Ok(());
                }
            }
        }
        self.outcomes = model.after_crash_during(&LogCall::Reopen);
        Ok(())
    }

    fn call(&mut self) -> LogCall {
        let random = &mut self.random;
        match random.below(20) {
            0..9 => {
                let count = 1 + random.below(4);
                let lens = (0..count).map(|_| {
                    let most = [40, 600, 1_500, 9_000][index_below(random, 4)];
                    index_below(random, most)
                });
                LogCall::Append(lens.collect())
            }
            9..11 => LogCall::Vote(random.bits().to_le_bytes()[0]),
            11..13 => LogCall::Truncate(random.below(6)),
            13..15 => LogCall::Purge(random.below(9)),
            15 => LogCall::PurgeBeyond(random.below(3)),
            16 => LogCall::Committed(random.bits().to_le_bytes()[0]),
            17 => LogCall::SyncMark,
            _ => LogCall::Fill,
        }
    }
}

/// Crashes logs one after the other. Returns the first violation.
fn crash_logs(seed: u64, crashes: u64, mount: Mount, plant: fn(&SimFs)) -> Option<String> {
    for seed in seed..seed + crashes.div_ceil(CRASHES_PER_LOG) {
        let mut log = CrashingLog::new(seed, mount);
        plant(&log.fs);
        for _ in 0..CRASHES_PER_LOG {
            if let Err(wrong) = log.run_process() {
                return Some(format!("EPOCH_SEED={seed}: {wrong}"));
            }
        }
    }
    None
}

#[test]
fn nothing_acknowledged_is_lost_in_any_crash() {
    let seed = number_from_env("EPOCH_SEED", 1);
    let crashes = number_from_env("EPOCH_CRASHES", 12_000);
    assert_eq!(crash_logs(seed, crashes, SimFs::shared, |_| {}), None);
}

/// A planted bug must be found within this many crashes.
const PLANTED_CRASHES: u64 = 3_000;

fn assert_found(mount: Mount, plant: fn(&SimFs)) {
    let found = crash_logs(1, PLANTED_CRASHES, mount, plant);
    assert!(found.is_some(), "not found in {PLANTED_CRASHES} crashes");
}

#[test]
fn a_disk_that_skips_one_sync_in_fifty_is_detected() {
    assert_found(SimFs::shared, |fs| fs.skip_syncs(50));
}

#[test]
fn an_acknowledgement_before_the_flush_is_detected() {
    let early: Mount = |fs| {
        let waiting: Mutex<Option<Arc<dyn File>>> = Mutex::default();
        fs.with_sync_hook(move |file| {
            let before = waiting.lock().replace(file);
            before.map_or(Ok(()), |file| file.sync_all())
        })
    };
    assert_found(early, |_| {});
}

#[test]
fn a_torn_tail_taken_for_data_is_detected() {
    format::ACCEPTS_TORN_FRAMES.set(true);
    assert_found(SimFs::shared, |_| {});
}

#[test]
fn a_torn_tail_left_where_it_is_is_detected() {
    repair::LEAVES_TORN_TAILS.set(true);
    assert_found(SimFs::shared, |_| {});
}
