//! This module has what `drill run` and `bench` share: it finds the servers to start, and creates the
//! folder for the report.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::exit::{CliError, CliResult};

/// Finds a program: the file that the flag `--<name>` gave, or else `name` beside this program or on
/// the `PATH`.
pub(crate) fn find_program(name: &str, given: Option<PathBuf>) -> CliResult<PathBuf> {
    let beside = std::env::current_exe()
        .ok()
        .map(|own| own.with_file_name(name));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|folder| folder.join(name));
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
            format!("this starts servers, and {name} is neither beside epochctl nor on the PATH"),
        ),
    };
    let found = found.and_then(|file| std::path::absolute(file).ok());
    let next_step = format!("install {name}, or name it with --{name}");
    found.ok_or_else(|| CliError::usage(message, next_step))
}

pub(crate) fn unwritable(path: &Path) -> impl FnOnce(std::io::Error) -> CliError {
    move |error| {
        let message = format!("cannot write {}: {error}", path.display());
        CliError::local(message, "name another folder with --out")
    }
}

/// Creates the given folder, or else `<kind>-<time>`. A folder that has a report is refused, because
/// the report may be the evidence of a failure.
pub(crate) fn create_folder(kind: &str, given: Option<PathBuf>) -> CliResult<PathBuf> {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let folder = given.unwrap_or_else(|| format!("{kind}-{}", time.replace([':', '-'], "")).into());
    fs::create_dir_all(&folder).map_err(unwritable(&folder))?;
    tempfile::tempfile_in(&folder).map_err(unwritable(&folder))?;
    let reports = ["report.html", "report.json"];
    if reports.iter().any(|name| folder.join(name).exists()) {
        let message = format!("{} has the report of an earlier run", folder.display());
        return Err(CliError::usage(
            message,
            "remove it, or name another folder with --out",
        ));
    }
    Ok(folder)
}

/// Fails unless this system is Linux. Call it for a command that reads `/proc` or uses Linux's own
/// system calls.
pub(crate) fn require_linux(command: &str) -> CliResult {
    match cfg!(target_os = "linux") {
        true => Ok(()),
        false => Err(CliError::usage(
            format!("`epochctl {command}` works only on Linux"),
            "run it on a Linux host, or in a container",
        )),
    }
}
