//! Where the binaries under test are.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// The path of the binary `name` of this workspace.
///
/// `<NAME>_BIN`, such as `EPOCHD_BIN`, overrides the search. Otherwise the binary is next to the
/// running executable, or one folder up, because cargo puts tests in `deps`.
pub fn binary(name: &str) -> Result<PathBuf> {
    let variable = format!("{}_BIN", name.to_uppercase().replace('-', "_"));
    if let Some(path) = env::var_os(&variable) {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "{variable}: there is no file {path:?}");
        return Ok(path);
    }
    let own = env::current_exe().context("finding the running executable")?;
    let found = own
        .ancestors()
        .skip(1)
        .take(2)
        .map(|folder| folder.join(name))
        .find(|path| path.is_file());
    found.with_context(|| {
        format!(
            "{name} was not found next to {}: run scripts/test (or cargo build --bin epochd \
             --bin epochctl) first, or set {variable}",
            own.display()
        )
    })
}

/// The `epochd` of the last release. Only the optimised tier has it.
pub fn last_release() -> Result<PathBuf> {
    let path = env::var_os("EPOCHD_RELEASE_BIN");
    Ok(path.context("scripts/test sets EPOCHD_RELEASE_BIN")?.into())
}

/// A file that `scripts/tools` has installed, such as `python/venv/bin/python`.
pub fn installed(path: impl AsRef<Path>) -> Result<PathBuf> {
    let path = target_folder()?.join("tools").join(path);
    let advice = "name its tool in the test's row of tests/tiers.txt, and use scripts/test";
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
