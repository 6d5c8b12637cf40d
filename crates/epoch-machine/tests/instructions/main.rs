//! Holds the instructions of the hottest pure operations to their counts in `recorded.txt`.
//!
//! The test runs its own binary under callgrind. It counts Rust code only: the C library and the
//! crypto library choose their instructions by the processor.
#![cfg(target_os = "linux")]
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test, which starts programs and reads their files"
)]

mod operations;

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use operations::{CALLS, OPERATIONS};

const RECORDED: &str = "tests/instructions/recorded.txt";
const RECORD: &str = "EPOCHD_RECORD=1 scripts/test instruction_counts";
const PERCENT_MAX: u64 = 10;
const TEST: &str = "instruction_counts_stay_within_a_tenth_of_the_recorded_ones";
/// Set for the run under callgrind.
const COUNTING: &str = "EPOCHD_COUNTING";

/// Callgrind counts what happens inside this function, and writes one file for each call.
#[inline(never)]
fn counted(work: &mut dyn FnMut()) {
    work();
}

/// All that the counts depend on, apart from the code.
fn build() -> String {
    let rustc = Command::new("rustc").arg("--version").output().unwrap();
    let rustc = String::from_utf8(rustc.stdout).unwrap();
    let binary = env::current_exe().unwrap();
    let profile = binary.iter().nth_back(2).unwrap().display();
    let (rustc, flags) = (rustc.trim(), option_env!("RUSTFLAGS").unwrap_or_default());
    let build = format!("{rustc} {} {profile} {flags}", env::consts::ARCH);
    build.trim().to_owned()
}

/// Sums the own cost of the functions with a Rust path in a callgrind file.
fn rust_instructions(dump: &str) -> u64 {
    let (mut lines, mut is_rust, mut sum) = (dump.lines(), false, 0);
    while let Some(line) = lines.next() {
        if let Some(function) = line.strip_prefix("fn=") {
            is_rust = function.contains("::");
        } else if line.starts_with("calls=") {
            // The next line repeats the callee's cost.
            lines.next();
        } else if is_rust && line.starts_with(|first: char| first.is_ascii_digit()) {
            let cost = line.split(' ').nth(1);
            sum += cost.map_or(0, |cost| cost.parse::<u64>().unwrap());
        }
    }
    sum
}

/// The instructions of one call of each operation.
fn measure() -> Vec<(&'static str, u64)> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("instructions");
    drop(fs::remove_dir_all(&folder));
    fs::create_dir_all(&folder).unwrap();
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=counts"])
        .args(["--compress-strings=no", "--compress-pos=no"])
        .arg("--toggle-collect=instructions::counted")
        .arg("--dump-after=instructions::counted")
        .arg(env::current_exe().unwrap())
        .args(["--exact", TEST])
        .env(COUNTING, "1")
        .current_dir(&folder)
        .output()
        .expect("valgrind cannot be started; scripts/prerequisites installs it");
    assert!(output.status.success(), "{output:?}");
    let count = |(number, (name, _))| {
        let dump = fs::read_to_string(folder.join(format!("counts.{number}"))).unwrap();
        (name, rust_instructions(&dump) / CALLS)
    };
    (1..).zip(OPERATIONS).map(count).collect()
}

#[test]
fn instruction_counts_stay_within_a_tenth_of_the_recorded_ones() {
    if env::var_os(COUNTING).is_some() {
        return OPERATIONS.iter().for_each(|(_, operation)| operation());
    }
    let build = build();
    if env::var_os("EPOCHD_RECORD").is_some() {
        let lines = measure()
            .into_iter()
            .map(|(name, count)| format!("{name} {count}\n"));
        return fs::write(RECORDED, format!("{build}\n{}", String::from_iter(lines))).unwrap();
    }
    let recorded = fs::read_to_string(RECORDED).unwrap();
    let (recorded_build, recorded) = recorded.split_once('\n').unwrap();
    if recorded_build != build {
        // Not `eprintln!`, whose output `cargo test` hides when the test passes.
        let skipped = format!(
            "SKIPPED: no instruction count was compared. They were recorded with \
             `{recorded_build}`, and this is `{build}`. To record them again: {RECORD}\n"
        );
        return std::io::stderr().write_all(skipped.as_bytes()).unwrap();
    }
    let moved = measure().into_iter().filter_map(|(name, count)| {
        let mut lines = recorded.lines().filter_map(|line| line.split_once(' '));
        let line = lines.find(|(other, _)| *other == name);
        let before: u64 = line.map_or(0, |(_, count)| count.parse().unwrap());
        (count.abs_diff(before) * 100 > before * PERCENT_MAX)
            .then(|| format!("{name} takes {count} instructions; {before} are recorded\n"))
    });
    let moved = String::from_iter(moved);
    assert!(
        moved.is_empty(),
        "{moved}To see where they go, with N the operation's place in {RECORDED}:\n  \
         callgrind_annotate --inclusive=yes --threshold=100 target/tmp/instructions/counts.N\n\
         If the change is intended, record the counts again:\n  {RECORD}"
    );
}

#[test]
fn with_another_compiler_the_comparison_says_that_it_skipped() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("another-compiler");
    let recorded = folder.join(RECORDED);
    fs::create_dir_all(recorded.parent().unwrap()).unwrap();
    fs::write(recorded, "rustc 1.0.0\napply 1\n").unwrap();
    let mut test = Command::new(env::current_exe().unwrap());
    test.args(["--exact", TEST]).env_remove("EPOCHD_RECORD");
    let output = test.current_dir(folder).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{output:?}");
    assert!(stderr.starts_with("SKIPPED: ") && stderr.contains("rustc 1.0.0"));
}
