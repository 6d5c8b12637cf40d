//! `cargo test` builds a package's program only if the package has an integration test. This test
//! exists so that the program is ready before the system tests start.

use std::process::Command;

#[test]
fn the_program_prints_its_name_and_version() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_epochctl"));
    let output = program.arg("--version").output().unwrap();
    let expected = concat!("epochctl ", env!("CARGO_PKG_VERSION"));
    assert!(output.stdout.starts_with(expected.as_bytes()), "{output:?}");
}
