//! These tests apply random changes to this crate's map and to a `BTreeMap`, and compare the two.

use std::collections::BTreeMap;

use epoch_core::Scope;

use super::*;
use crate::tests::random::Random;

const STEPS: u64 = 3_000;

/// Makes a name from a number. The names share prefixes of many lengths, some are prefixes of
/// others, and some are equal in the four bytes that a search compares first.
fn name(number: u64) -> Scope {
    let start = ["a", "a/", "a/long/shared/start/", "b", "\u{e9}"][(number % 5) as usize];
    let digits = format!("{:b}", number / 5);
    Scope::parse(&format!("{start}{}", &digits[1..])).unwrap()
}

fn assert_same<K: MapKey + Debug>(map: &OrdMap<K, u64>, model: &BTreeMap<K, u64>, at: &K) {
    assert_eq!(format!("{map:?}"), format!("{model:?}"));
    assert_eq!(map.len(), model.len());
    assert!(map.iter().eq(model));
    assert!(map.iter_from(|key| key >= at).eq(model.range(at..)));
    let below = map.iter_below(at.clone()).map(|(key, value)| (key, value));
    assert!(below.eq(model.range(..at).rev()));
    map.prefetch(&model.keys().chain([at]).collect::<Vec<_>>());
    assert_eq!(map.first().map(|(key, _)| key), model.keys().next());
    assert_eq!(map.last().map(|(key, _)| key), model.keys().last());
}

/// Grows a map and empties it again. Clones that were taken along the way must not change.
fn follows_the_model<K: MapKey + Debug>(seed: u64, key: impl Fn(u64, u64) -> K) {
    let mut random = Random::new(seed);
    let mut clones = Vec::new();
    let mut map = OrdMap::default();
    let mut model = BTreeMap::<K, u64>::new();
    let mut height = 0;
    for step in 0..2 * STEPS {
        let mut key = key(step, random.below(1_000));
        assert_eq!(map.get(&key), model.get(&key), "seed {seed}, {key:?}");
        let removes = step >= STEPS || random.one_in(4);
        if removes && !random.one_in(4) {
            let next = model.range(&key..).chain(&model).next();
            key = next.map_or(key.clone(), |(key, _)| key.clone());
        }
        match removes {
            true => assert_eq!(map.remove(&key), model.remove(&key)),
            false if random.one_in(8) => assert_eq!(
                map.get_mut(&key).map(std::mem::take),
                model.get_mut(&key).map(std::mem::take)
            ),
            false => assert_eq!(
                map.insert(key.clone(), step),
                model.insert(key.clone(), step)
            ),
        }
        height = height.max(map.root.checked_height());
        if step % 100 == 0 {
            clones.push((map.clone(), model.clone(), key));
        }
    }
    assert!(height >= 4 && map.is_empty(), "{height} levels, {map:?}");
    for (map, model, key) in &clones {
        assert_same(map, model, key);
    }
}

#[test]
fn a_map_of_random_rising_or_falling_numbers_follows_the_model() {
    follows_the_model(1, |_, random| random);
    follows_the_model(2, |step, _| step);
    follows_the_model(3, |step, _| 2 * STEPS - step);
}

#[test]
fn a_map_of_names_follows_the_model() {
    follows_the_model(4, |_, random| name(5 + random));
    follows_the_model(5, |step, _| name(5 + step));
    follows_the_model(6, |step, _| name(5 + 2 * STEPS - step));
}

#[test]
fn a_map_knows_which_entries_were_written_and_added_in_its_period() {
    let mut random = Random::new(7);
    let mut map = OrdMap::default();
    // Whether each written key was added.
    let mut written = BTreeMap::new();
    for step in 0..4 * STEPS {
        let key = name(5 + random.below(300));
        // The map grows and shrinks in turn, so that leaves of different periods are split and
        // merged.
        let shrinks = step / 1_000 % 2 == 1;
        if shrinks != random.one_in(8) {
            let is_added = map.take(&key).is_some_and(|(_, is_added)| is_added);
            assert_eq!(is_added, written.remove(&key).unwrap_or(false));
        } else {
            let is_added = map.insert(key.clone(), step).is_none();
            written.entry(key).or_insert(is_added);
        }
        assert!(map.written().map(|(key, _)| key).eq(written.keys()));
        if random.one_in(100) {
            let earlier = map.clone();
            map.begin_period();
            assert_eq!(earlier.written().count(), written.len());
            written.clear();
        }
    }
}

#[test]
fn maps_are_equal_by_their_entries_whatever_their_shape() {
    let mut rising = OrdMap::default();
    let mut falling = OrdMap::default();
    for key in 0..100_u64 {
        rising.insert(key, ());
        falling.insert(99 - key, ());
    }
    assert_eq!(rising, falling);
    let mut changed = rising.clone();
    changed.remove(&50);
    changed.insert(100, ());
    assert_ne!(rising, changed);
}
