//! This file runs `drill check` on real histories: unchanged, changed so that they must fail, and
//! cut short.
//!
//! `tests/samples/drill-histories.tar.gz` has what the drills of version 0.1.0 recorded, with
//! `--clients 2 --seed 1`. With `EPOCHD_LONG=1`, the tests run at their full size.

mod hollow;
mod mutations;
mod sample;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::array;
use epoch_tests::command_line::run_offline;
use epoch_tests::seed;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::Value;

use self::sample::{Edit, Kind, Sample};
use super::size;

/// The most tries to apply one kind of mutation. If this many random choices in a row do not fit,
/// the mutation's code is assumed to be broken.
const TRIES_MAX: usize = 10_000;

/// Returns the verdicts of one `drill check`, which must end with `code`.
async fn verdicts<T: AsRef<[u8]>>(histories: &[T], code: i32) -> Result<Vec<Value>> {
    let folder = tempfile::tempdir()?;
    let mut arguments = "drill check -o json".to_owned();
    for (number, history) in histories.iter().enumerate() {
        let file = folder.path().join(number.to_string());
        fs::write(&file, history)?;
        arguments += &format!(" {}", file.display());
    }
    let checked = run_offline(arguments).await?;
    ensure!(checked.code == Some(code), "{}", checked.stderr);
    let verdicts = array(&checked.json()?, "drills")?.clone();
    assert_eq!(verdicts.len(), histories.len());
    Ok(verdicts)
}

/// Returns the first word of each check that did not hold, such as `P3`.
fn broken(verdict: &Value) -> Result<Vec<&str>> {
    let checks = array(verdict, "checks")?.iter();
    let names = checks.filter(|it| it["held"] != true).map(|it| &it["name"]);
    Ok(names
        .filter_map(|name| name.as_str()?.split(' ').next())
        .collect())
}

/// Applies each kind of mutation in `each` random ways. Every mutated history must fail a check
/// that its kind names.
async fn all_fail(kinds: &[Kind], each: usize) -> Result<usize> {
    let (samples, mut random) = (Sample::all()?, seed::rng(0)?);
    let (mut distinct, mut missed) = (BTreeSet::new(), BTreeMap::new());
    for (checks, name, mutate) in kinds {
        let mut histories = Vec::new();
        for _ in 0..TRIES_MAX {
            let sample = &samples[random.random_range(..samples.len())];
            let mut edit = Edit::of(sample);
            if mutate(sample, &mut edit, &mut random).is_some()
                && distinct.insert((sample.name.as_str(), edit.summary()))
            {
                histories.push(edit.text());
            }
            if histories.len() == each {
                break;
            }
        }
        ensure!(!histories.is_empty(), "no history fits: {name}");
        // Add an incomplete history, so that the exit code is 1 even if the checker misses every
        // mutation.
        histories.push(r#"{"at_us":0,"event":"start","format":1}"#.to_owned());
        for verdict in &verdicts(&histories, 1).await?[..histories.len() - 1] {
            let found = broken(verdict)?;
            if verdict["incomplete"] != false || !checks.split('|').any(|it| found.contains(&it)) {
                *missed.entry(*name).or_insert(0) += 1;
            }
        }
    }
    let caught = distinct.len() - missed.values().sum::<usize>();
    let (all, kinds) = (distinct.len(), kinds.len());
    println!("{caught} of {all} mutations of {kinds} kinds were caught");
    ensure!(missed.is_empty(), "missed: {missed:#?}");
    Ok(all)
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn histories_of_an_earlier_version_pass() -> Result<()> {
    let samples = Sample::all()?;
    let texts: Vec<_> = samples.iter().map(|it| Edit::of(it).text()).collect();
    assert_eq!(verdicts(&texts, 0).await?.len(), 6);
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_mutation_that_breaks_a_promise_is_caught_as_that_promise() -> Result<()> {
    let count = all_fail(mutations::KINDS, size(1, 30)?).await?;
    ensure!(count >= size(mutations::KINDS.len(), 1_000)?);
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_history_that_shows_too_little_fails() -> Result<()> {
    all_fail(hollow::KINDS, size(1, 6)?).await.map(drop)
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_history_that_is_cut_off_is_incomplete_and_accused_of_nothing() -> Result<()> {
    let (samples, mut random) = (Sample::all()?, seed::rng(0)?);
    let (mut cuts, mut accused) = (0, Vec::new());
    for sample in &samples {
        let text = Edit::of(sample).text();
        let line_ends: Vec<_> = text.match_indices('\n').map(|(at, _)| at + 1).collect();
        // Also cut the history right after a line that shows a grant in the log, where the grant's
        // answer has not been recorded yet.
        let early = sample.grants.iter().filter(|it| it.logged < it.answers[0]);
        let early: Vec<_> = early.map(|it| line_ends[it.logged]).collect();
        let mut lengths = Vec::new();
        for _ in 0..size(1, 12)? {
            lengths.push(random.random_range(1..text.len() - 1));
            lengths.extend(line_ends[..line_ends.len() - 1].choose(&mut random));
            lengths.extend(early.choose(&mut random));
        }
        let texts: Vec<_> = lengths.iter().map(|it| &text.as_bytes()[..*it]).collect();
        for (verdict, length) in verdicts(&texts, 1).await?.iter().zip(&lengths) {
            let found = broken(verdict)?;
            if verdict["incomplete"] != true || found != ["expected"] {
                accused.push(format!("{} at byte {length}: {found:?}", sample.name));
            }
        }
        cuts += lengths.len();
    }
    println!("{} of {cuts} cuts were accused", accused.len());
    ensure!(accused.is_empty(), "{accused:#?}");
    ensure!(cuts >= size(12, 200)?);
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn stored_histories_of_formats_2_and_3_are_judged_with_their_listings() -> Result<()> {
    for (format, grants) in [(2, 310), (3, 125)] {
        let mut gzip = std::process::Command::new("gzip");
        gzip.current_dir(env!("CARGO_MANIFEST_DIR"));
        let file = format!("samples/drill-history-{format}.jsonl.gz");
        let history = gzip.args(["-dc", &file]).output()?;
        let verdict = &verdicts(&[history.stdout], 0).await?[0];
        assert_eq!(verdict["history"]["grants"], grants);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_stored_resource_drill_without_a_restart_opens_and_is_partial() -> Result<()> {
    let mut gzip = std::process::Command::new("gzip");
    gzip.current_dir(env!("CARGO_MANIFEST_DIR"));
    let history = gzip
        .args(["-dc", "samples/drill-history-4.jsonl.gz"])
        .output()?;
    let verdict = &verdicts(&[history.stdout], 5).await?[0];
    ensure!(verdict["partial"] == true && verdict["passed"] == false);
    for question in array(verdict, "questions")? {
        let is_asked = !array(question, "findings")?.is_empty();
        assert_eq!(is_asked, question["name"] != "stored", "{question}");
    }
    Ok(())
}
