//! Nodes crash at random disk operations, and must recover everything that they acknowledged.
//!
//! `EPOCH_NODE_CRASHES` sets the number of crashes in each test, and `EPOCH_SEED` the first node's
//! seed. A failure prints its node's seed; replay it with that and `EPOCH_NODE_CRASHES=12`.

use super::node::{CrashingNode, ExtraDamage, RunCoverage, StorageBug};
use crate::testing::number_from_env;

const CRASHES_PER_NODE: u64 = 12;
/// A run of this length must reach every case in [`RunCoverage`].
const CRASHES: u64 = 36;
/// If a run has not reached every case, it crashes up to this many more nodes. That is needed
/// because sled's files do not depend on the seed alone, so the effect of damaging them varies
/// between runs.
const EXTRA_NODES_MAX: u64 = 20;

/// Crashes nodes one after the other. The error is the first violation.
fn crash(
    crashes: u64,
    bug: Option<StorageBug>,
    damage: ExtraDamage,
) -> Result<RunCoverage, String> {
    let first = number_from_env("EPOCH_SEED", 1);
    let mut coverage = RunCoverage::default();
    let end = first + crashes.div_ceil(CRASHES_PER_NODE);
    for seed in first..end + EXTRA_NODES_MAX {
        if seed >= end && (crashes < CRASHES || coverage.is_complete(damage)) {
            break;
        }
        let mut node = CrashingNode::new(seed, bug, damage, &mut coverage);
        let run = (0..CRASHES_PER_NODE).try_for_each(|_| node.run_process());
        run.map_err(|violation| format!("EPOCH_SEED={seed}: {violation}"))?;
    }
    Ok(coverage)
}

fn assert_recovers(damage: ExtraDamage) {
    let crashes = number_from_env("EPOCH_NODE_CRASHES", CRASHES);
    let seen = crash(crashes, None, damage).unwrap();
    assert!(crashes < CRASHES || seen.is_complete(damage), "{seen:?}");
}

#[test]
fn after_a_crash_a_node_starts_with_all_it_acknowledged() {
    assert_recovers(ExtraDamage::None);
}

#[test]
fn after_a_crash_a_node_starts_without_its_state_cache_too() {
    assert_recovers(ExtraDamage::StateCache);
}

#[test]
fn after_a_crash_a_node_starts_without_its_newest_snapshot_too() {
    assert_recovers(ExtraDamage::NewestSnapshot);
}

#[test]
fn each_planted_bug_is_detected() {
    for (bug, damage) in [
        (StorageBug::PurgeToNewest, ExtraDamage::NewestSnapshot),
        (StorageBug::StaleHead, ExtraDamage::None),
        (StorageBug::LostChanges, ExtraDamage::None),
        (StorageBug::SkippedSyncs, ExtraDamage::None),
    ] {
        let violation = crash(1_000, Some(bug), damage).expect_err(&format!("{bug:?}"));
        println!("{bug:?}: {violation}");
    }
}
