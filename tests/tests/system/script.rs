//! Runs the tests that are written in bash, in `tests/scripts`.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::in_checkout;

/// Makes a test of each named file in `tests/scripts`.
macro_rules! scripts {
    ($($(#[$attribute:meta])* $test:ident,)*) => {
        pub(super) const SCRIPTS: &[&str] = &[$(stringify!($test),)*];

        $(#[test]
        $(#[$attribute])*
        fn $test() -> Result<()> {
            passes(stringify!($test))
        })*
    };
}

fn passes(name: &str) -> Result<()> {
    let script = format!("tests/scripts/{name}.sh");
    let mut bash = in_checkout("bash");
    let status = bash.arg(&script).stdin(Stdio::null()).status();
    let status = status.context("starting bash")?;
    ensure!(status.success(), "{script} ended with {status}");
    Ok(())
}

scripts! {
    usage,
    #[ignore = "needs tools (node, chromium): run scripts/test all"]
    browser,
    #[ignore = "needs tools (cpython, python, node, postgres): run scripts/test all"]
    examples,
    #[ignore = "needs tools (nextest): run scripts/test all"]
    tiers,
}

#[test]
fn every_script_is_run_by_a_test() -> Result<()> {
    let tested = [SCRIPTS, packages::SCRIPTS].concat();
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts"))? {
        let file = entry?.file_name();
        let is_run = tested.iter().any(|name| file == *format!("{name}.sh"));
        ensure!(is_run, "no test runs tests/scripts/{}", file.display());
    }
    Ok(())
}

mod packages {
    use super::*;

    scripts! {
        #[ignore = "needs root and tools (python, kubernetes, helm): run scripts/test long"]
        chart,
        #[ignore = "takes long: run scripts/test long"]
        crates,
        #[ignore = "needs root and tools (python, kubernetes, helm, compose): run scripts/test long"]
        installation,
        #[ignore = "needs tools (shell, node, runtimes, postgres, pgbouncer, temporal, valkey): run scripts/test long"]
        runtimes,
        #[ignore = "needs tools (cargo-semver-checks): run scripts/test long"]
        semver,
        #[ignore = "needs tools (python): run scripts/test long"]
        wheels,
    }
}
