//! The differential test of `run` against `flock`. `tests/interop/flock` has the cases.

use anyhow::Result;
use epoch_tests::binaries::{binary, installed};
use epoch_tests::command_line::run_long;
use epoch_tests::shell::Shell;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn the_command_and_its_caller_see_what_they_see_under_flock() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let mut compare = Command::new(installed("python/venv/bin/python")?);
    compare
        .arg("-B")
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/interop/flock/compare.py"
        ))
        .arg(std::path::absolute(binary("epochctl")?)?)
        .env("EPOCHCTL_ENDPOINTS", shell.cluster.endpoints())
        // On macOS, the command has a process group of its own unless it has a terminal.
        .env_remove("EPOCHD_IMITATE_MACOS");
    run_long(&mut compare).await?.exits(0, &[])?;
    shell.cluster.unharmed()
}
