//! Where PostgreSQL is installed.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use crate::command::stdout_of;

/// Returns the path of one of PostgreSQL's programs. It is looked up in `EPOCHD_POSTGRES_BIN`, in
/// the folder of Debian's newest PostgreSQL version, or on the `PATH`.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    let debian = || {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        let bins = versions.map(|version| version.path().join("bin"));
        bins.filter(|bin| bin.join("initdb").exists()).max()
    };
    let chosen = env::var_os("EPOCHD_POSTGRES_BIN").map(PathBuf::from);
    chosen.or_else(debian).unwrap_or_default().join(name)
}

/// Whether PostgreSQL's server programs can be run.
pub fn is_installed() -> bool {
    stdout_of(Command::new(program("initdb")).arg("--version")).is_ok()
}
