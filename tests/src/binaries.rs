//! Where the binaries under test are.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, Error, Result, ensure};

/// The path of the program `name` of this workspace.
///
/// `<NAME>_BIN`, such as `EPOCHD_BIN`, overrides the search. Otherwise a test gets a program that
/// was built from the current sources, and the demo or a measurement gets the program in its own
/// folder.
pub fn binary(name: &str) -> Result<PathBuf> {
    static BUILD: OnceLock<Result<(), String>> = OnceLock::new();
    find(name, &BUILD, "--bins")
}

/// The Python package's native module. It is searched for as in [`binary`].
pub fn python_module() -> Result<PathBuf> {
    static BUILD: OnceLock<Result<(), String>> = OnceLock::new();
    find("libepoch_python.so", &BUILD, "--lib")
}

/// Finds the file `name`, which cargo builds with the option `targets`. `built` holds the result of
/// that build, so that a process runs it at most once.
fn find(name: &str, built: &OnceLock<Result<(), String>>, targets: &str) -> Result<PathBuf> {
    let variable = format!("{}_BIN", name.to_uppercase().replace('-', "_"));
    if let Some(path) = env::var_os(&variable) {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "{variable}: there is no file {path:?}");
        return Ok(path);
    }
    let mut folder = env::current_exe().context("finding the running executable")?;
    folder.pop();
    // Cargo puts programs into the profile's folder, and tests into its `build/PACKAGE/HASH/out`.
    if folder.ends_with("out")
        && let Some(profile) = folder.ancestors().nth(4)
    {
        folder = profile.to_owned();
        // `scripts/test` sets this variable after it has built everything.
        if env::var_os("EPOCHD_TEST_IS_BUILT").is_none() {
            let build = || build(&folder, targets).map_err(|error| format!("{error:#}"));
            built.get_or_init(build).clone().map_err(Error::msg)?;
        }
    }
    let path = folder.join(name);
    ensure!(
        path.is_file(),
        "there is no file {path:?}: run cargo build --workspace, or set {variable}"
    );
    Ok(path)
}

/// Brings `targets` up to date in `folder`, such as `target/debug`. Without this, a command such as
/// `cargo test -p epoch-tests` would test whichever programs an earlier build has left there.
fn build(folder: &Path, targets: &str) -> Result<()> {
    let mut cargo = in_checkout(env!("CARGO"));
    // With `--tests`, cargo enables the same features as for `cargo test`, including the planted
    // bugs.
    cargo.args(["build", "--workspace", "--tests", targets, "--target-dir"]);
    cargo.arg(
        folder
            .parent()
            .context("the tests are in no target folder")?,
    );
    // The profile `test` builds into the folder `debug`.
    let profile = folder.file_name().filter(|name| *name != "debug");
    cargo
        .arg("--profile")
        .arg(profile.unwrap_or("test".as_ref()));
    let output = cargo.output().context("starting cargo")?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the build failed: {messages}");
    Ok(())
}

/// Returns a command that runs in the root of the checkout, without the variables that cargo and
/// nextest set for a test. Some build scripts watch those variables, so a nested cargo would
/// rebuild their crates.
pub fn in_checkout(program: &str) -> Command {
    const PREFIXES: [&str; 4] = ["CARGO_MANIFEST_", "CARGO_PKG_", "NEXTEST", "OUT_DIR"];
    let mut command = Command::new(program);
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(&name);
        }
    }
    command
}

/// Returns the folder with the programs of the last release. The tool `last-release` builds them.
pub fn last_programs() -> Result<PathBuf> {
    let path = env::var_os("EPOCHD_LAST_PROGRAMS");
    let advice = "EPOCHD_LAST_PROGRAMS is not set: run scripts/test long";
    Ok(path.context(advice)?.into())
}

/// Returns the `epochd` of the last release.
pub fn last_release() -> Result<PathBuf> {
    Ok(last_programs()?.join("epochd"))
}

/// A file that `scripts/tools` has installed, such as `python/venv/bin/python`.
pub fn installed(path: impl AsRef<Path>) -> Result<PathBuf> {
    let path = target_folder()?.join("tools").join(path);
    let advice = "name its tool in the test's #[ignore] reason, and run scripts/test";
    ensure!(path.exists(), "{path:?} is missing: {advice}");
    Ok(path)
}

/// Cargo's target folder, under which the tools are installed.
fn target_folder() -> Result<PathBuf> {
    if let Some(path) = env::var_os("CARGO_TARGET_DIR") {
        return Ok(PathBuf::from(path));
    }
    let own = env::current_exe().context("finding the running executable")?;
    own.ancestors()
        .find(|folder| folder.file_name().is_some_and(|name| name == "target"))
        .map(Path::to_path_buf)
        .context("the running executable is in no target folder; set CARGO_TARGET_DIR")
}
