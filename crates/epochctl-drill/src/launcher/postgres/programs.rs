//! Where PostgreSQL is installed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::launcher::command::stdout_of;

/// Returns the path of one of PostgreSQL's programs. It is looked up in `EPOCHD_POSTGRES_BIN`, in
/// the folder of Debian's newest PostgreSQL version, or on the `PATH`.
#[must_use]
pub fn program(name: &str) -> PathBuf {
    let debian = || newest_server_in(Path::new("/usr/lib/postgresql"));
    let chosen = env::var_os("EPOCHD_POSTGRES_BIN").map(PathBuf::from);
    chosen.or_else(debian).unwrap_or_default().join(name)
}

/// Returns the folder `VERSION/bin` of the newest server under `root`.
fn newest_server_in(root: &Path) -> Option<PathBuf> {
    let servers = fs::read_dir(root).ok()?.flatten().filter_map(|folder| {
        let name = folder.file_name();
        let major: u32 = name.to_str()?.split('.').next()?.parse().ok()?;
        let bin = folder.path().join("bin");
        bin.join("initdb").exists().then_some((major, bin))
    });
    servers.max().map(|(_, bin)| bin)
}

/// Whether PostgreSQL's server programs can be run.
pub fn is_installed() -> bool {
    stdout_of(Command::new(program("initdb")).arg("--version")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_with_the_highest_version_number_is_chosen() {
        let root = tempfile::tempdir().unwrap();
        for (version, program) in [("9.6", "initdb"), ("16", "initdb"), ("17", "psql")] {
            let bin = root.path().join(version).join("bin");
            fs::create_dir_all(&bin).unwrap();
            fs::write(bin.join(program), "").unwrap();
        }
        let newest = newest_server_in(root.path());
        assert_eq!(newest, Some(root.path().join("16/bin")));
    }
}
