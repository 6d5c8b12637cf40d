//! The corpus: valid inputs of each kind, and invalid ones worth keeping.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests may panic"
)]

mod samples;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use epoch_fuzz::{TARGETS, mutate};

/// The name prefix of the files that their own target must accept.
const VALID: &str = "valid-";
/// The limit on the corpus's size. It is small because the whole corpus is in every clone of the
/// repository.
const CORPUS_BYTES_MAX: usize = 48 << 10;

fn run(target: &str, input: &[u8]) -> bool {
    epoch_fuzz::target(target).unwrap()(input)
}

fn folder() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus"))
}

/// All files, by target and name.
fn corpus() -> BTreeMap<(String, String), Vec<u8>> {
    let mut files = BTreeMap::new();
    for target in fs::read_dir(folder()).unwrap() {
        let target = target.unwrap();
        for file in fs::read_dir(target.path()).unwrap() {
            let file = file.unwrap();
            let name = |name: std::ffi::OsString| name.into_string().unwrap();
            let bytes = fs::read(file.path()).unwrap();
            files.insert((name(target.file_name()), name(file.file_name())), bytes);
        }
    }
    files
}

#[test]
fn the_stored_samples_are_current_and_every_target_has_a_valid_one() {
    let rewrite = std::env::var("EPOCHD_GOLDEN").as_deref() == Ok("rewrite");
    let samples = samples::all();
    for (target, name, bytes) in &samples {
        let folder = folder().join(target);
        if rewrite {
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join(name), bytes).unwrap();
        }
        let stored = fs::read(folder.join(name)).unwrap_or_default();
        assert!(
            stored == *bytes,
            "{target}/{name} differs; EPOCHD_GOLDEN=rewrite regenerates it"
        );
    }
    for (name, _) in TARGETS {
        let valid = |(target, file, _): &&(&str, String, Vec<u8>)| {
            *target == name && file.starts_with(VALID)
        };
        assert!(
            samples.iter().any(|sample| valid(&sample)),
            "{name} has none"
        );
    }
}

#[test]
fn every_file_runs_through_every_target_and_its_own_accepts_only_valid_ones() {
    let corpus = corpus();
    assert!(corpus.values().map(Vec::len).sum::<usize>() <= CORPUS_BYTES_MAX);
    let mut wrong = Vec::new();
    for ((own, file), bytes) in &corpus {
        for (target, run) in TARGETS {
            let accepted = run(bytes);
            if target == own && accepted != file.starts_with(VALID) {
                wrong.push(format!("{own}/{file}"));
            }
        }
        // A truncated input must not cause a panic either.
        for end in [
            bytes.len() / 3,
            bytes.len() / 2,
            bytes.len().saturating_sub(1),
        ] {
            run(own, &bytes[..end]);
        }
    }
    assert!(wrong.is_empty(), "wrongly accepted or refused: {wrong:?}");
}

#[test]
fn no_changed_byte_of_a_stored_history_causes_a_panic() {
    for ((target, file), bytes) in corpus() {
        if ["history_block", "history_segment"].contains(&&*target) && file.starts_with(VALID) {
            for (at, byte) in
                (0..bytes.len()).flat_map(|at| [0, 1, 127, 255].map(|byte| (at, byte)))
            {
                run(&target, &[&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            }
        }
    }
}

#[test]
fn json_mutations_reach_every_member_and_keep_the_surrounding_bytes() {
    let input = b"!9\n{\"a\":\"text\",\"b\":{\"c\":7}}\n\ntail";
    let mut seen = BTreeSet::new();
    for seed in 0..4_000 {
        let Some(changed) = mutate(input, 200, seed) else {
            continue;
        };
        let changed = String::from_utf8(changed).unwrap();
        let document = changed.strip_prefix("!9\n").unwrap();
        let document = document.strip_suffix("\n\ntail").unwrap();
        let document: serde_json::Value = serde_json::from_str(document).unwrap();
        if document["a"].as_str().is_some_and(|text| text.len() < 4) {
            seen.insert("short text");
        }
        if document.get("a").is_none() && document["b"]["c"] == 7 {
            seen.insert("a member less");
        }
        if document["b"]["c"] == u64::MAX {
            seen.insert("a large number");
        }
        if document["b"].is_null() {
            seen.insert("another kind");
        }
    }
    assert_eq!(seen.len(), 4, "{seen:?}");
    assert_eq!(mutate(b"no document { here", 200, 1), None);
}
