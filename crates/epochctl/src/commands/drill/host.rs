//! What `drill run` needs of this machine: Linux, the server to start, and a folder for the report.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::exit::{CliError, CliResult};

/// Finds the server: the file that `--epochd` gave, or else `epochd` beside this program or on the
/// `PATH`.
pub(super) fn find_epochd(given: Option<PathBuf>) -> CliResult<PathBuf> {
    let beside = std::env::current_exe()
        .ok()
        .map(|own| own.with_file_name("epochd"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|folder| folder.join("epochd"));
    let (found, message) = match given {
        Some(file) => (
            Some(file.clone()).filter(|file| file.is_file()),
            format!("there is no file {}", file.display()),
        ),
        None => (
            beside
                .into_iter()
                .chain(on_path)
                .find(|file| file.is_file()),
            "this starts servers, and epochd is neither beside epochctl nor on the PATH".to_owned(),
        ),
    };
    let found = found.and_then(|file| std::path::absolute(file).ok());
    found.ok_or_else(|| CliError::usage(message, "install epochd, or name it with --epochd"))
}

pub(super) fn unwritable(path: &Path) -> impl FnOnce(std::io::Error) -> CliError {
    move |error| {
        let message = format!("cannot write {}: {error}", path.display());
        CliError::local(message, "name another folder with --out")
    }
}

/// Creates the given folder, or else `drill-<time>`. A folder that has a report is refused, because
/// the report may be the evidence of a failure.
pub(super) fn create_folder(given: Option<PathBuf>) -> CliResult<PathBuf> {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let folder = given.unwrap_or_else(|| format!("drill-{}", time.replace([':', '-'], "")).into());
    fs::create_dir_all(&folder).map_err(unwritable(&folder))?;
    tempfile::tempfile_in(&folder).map_err(unwritable(&folder))?;
    if folder.join("report.html").exists() {
        let message = format!("{} has the report of an earlier run", folder.display());
        return Err(CliError::usage(
            message,
            "remove it, or name another folder with --out",
        ));
    }
    Ok(folder)
}

/// Fails unless this system is Linux, because the drills read `/proc` and use Linux's own system calls.
pub(super) fn require_linux() -> CliResult {
    match cfg!(target_os = "linux") {
        true => Ok(()),
        false => Err(CliError::usage(
            "`epochctl drill run` works only on Linux",
            "run it on a Linux host, or in a container",
        )),
    }
}
