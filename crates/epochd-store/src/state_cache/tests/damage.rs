//! This file tests that loading a damaged folder gives either a state that was saved, or nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::SplitMix;
use crate::testing::{copy_folder, damage_folder, number_from_env};

#[test]
fn a_file_that_sled_left_unfinished_does_not_block_the_start() {
    let (running, cache) = Running::begun(6);
    drop(cache);
    let left_over = running.folder().join("snap.FFFFFFFFFFFFFFF0.generating");
    fs::write(&left_over, "half").unwrap();
    running.assert_loads();
    assert!(!left_over.exists());
}

#[test]
fn a_state_cache_with_blobs_is_removed() {
    let (running, cache) = Running::begun(7);
    drop(cache);
    fs::write(running.folder().join("blobs/1"), "value").unwrap();
    assert_matches!(
        unusable(&running.folder()),
        Unusable::Table(TableError::Blobs)
    );
}

/// Installs a panic hook that lets the process survive the state cache's panics, as a node's hook
/// does. Returns a counter of those panics.
fn contain_panics() -> Arc<AtomicU64> {
    let contained = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&contained);
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if contains_panic() {
            counter.fetch_add(1, Ordering::SeqCst);
        } else {
            report(info);
        }
    }));
    contained
}

/// Checks that the state cache stays usable after damage, for the old state or for a new one.
fn assert_goes_on(running: &Running, mut cache: StateCache, folder: &Path, number: u64) {
    let mut after = Running::new(number, 200);
    after.advance(20);
    after.snapshot();
    if number.is_multiple_of(2)
        && let Some(chain) = cache.chain()
    {
        let saved = cache.save(
            &running.state,
            &meta(running.index),
            Some(chain.index),
            &Changes::default(),
            chain.base,
            &mut || (),
        );
        saved.unwrap();
    }
    after.save(&mut cache, 20);
    drop(cache);
    after.assert_loads_from(folder);
}

mod slow {
    use super::*;

    /// Damages `EPOCH_DAMAGES` folders, with random choices from `EPOCH_SEED`.
    #[test]
    #[ignore = "needs an optimised build: run scripts/test long"]
    fn a_damaged_folder_loads_a_state_that_was_saved_or_none() {
        let panics = contain_panics();
        let seed = number_from_env("EPOCH_SEED", 1);
        let damages = number_from_env("EPOCH_DAMAGES", 40);
        println!("EPOCH_SEED={seed} EPOCH_DAMAGES={damages}");
        let mut random = SplitMix::new(seed);
        let mut running = Running::new(8, 2_000);
        running.advance(100);
        running.snapshot();
        let saved = running.folder();
        let mut states = Vec::new();
        let mut cache = open(&saved);
        for round in 0..24 {
            // Sometimes restart between saves, so that sled has written its own snapshot file. The
            // rounds also cover two chains.
            if round % 8 == 4 {
                cache = running.restart(cache);
            }
            if round == 16 {
                running.snapshot();
            }
            running.save(&mut cache, 20);
            states.push((running.state.clone(), meta(running.index)));
        }
        drop(cache);

        let mut loaded = 0;
        let mut none = 0;
        let mut stopped = 0;
        for number in 0..damages {
            let folder = running.root.path().join(format!("{number}"));
            copy_folder(&saved, &folder);
            damage_folder(&folder, &mut random);
            let (mut cache, _) = StateCache::open(&folder, &fresh_state()).unwrap();
            match running.load_from(&mut cache) {
                Ok(Some(found)) => {
                    assert!(
                        states.contains(&found),
                        "damage {number}: a state never saved"
                    );
                    loaded += 1;
                }
                Ok(None) | Err(_) => none += 1,
            }
            if cache.off {
                stopped += 1;
            } else {
                assert_goes_on(&running, cache, &folder, number);
            }
            fs::remove_dir_all(&folder).unwrap();
        }
        println!(
            "{loaded} loaded, {none} did not, {} panics, {stopped} without checkpoints from then on",
            panics.load(Ordering::SeqCst)
        );
        assert!(loaded > 0 && none > 0);
    }
}
