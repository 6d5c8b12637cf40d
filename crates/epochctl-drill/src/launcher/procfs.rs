//! What `/proc` reports about a process.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};

/// Returns the field `number` of `/proc/<pid>/stat`. The fields are numbered as in proc(5), and
/// `number` must be at least 3.
fn stat(pid: u32, number: usize) -> Result<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // Field 2 is the name, in parentheses. It can contain anything.
    let (_, fields) = stat.rsplit_once(") ").context("no process name")?;
    let field = fields.split(' ').nth(number - 3);
    Ok(field.context("too few fields")?.to_owned())
}

/// Whether a signal has stopped the process.
pub fn is_stopped(pid: u32) -> Result<bool> {
    Ok(stat(pid, 3)? == "T")
}

/// Resident memory.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    Ok(stat(pid, 24)?.parse::<u64>()? * u64::try_from(rustix::param::page_size())?)
}

/// The processes whose parent is `pid`.
pub fn children(pid: u32) -> Result<Vec<u32>> {
    let all = fs::read_dir("/proc")?.flatten();
    let parent = pid.to_string();
    let pids = all.filter_map(|process| process.file_name().to_str()?.parse().ok());
    let is_child = |pid: &u32| stat(*pid, 4).is_ok_and(|ppid| ppid == parent);
    Ok(pids.filter(is_child).collect())
}

/// Returns the user and system CPU time of the process's children that have ended. The resolution
/// is one clock tick.
pub fn ended_children_cpu_time(pid: u32) -> Result<Duration> {
    let ticks = stat(pid, 16)?.parse::<u64>()? + stat(pid, 17)?.parse::<u64>()?;
    Ok(Duration::from_secs(ticks) / u32::try_from(rustix::param::clock_ticks_per_second())?)
}

/// How many processes have `text` in their arguments.
pub fn processes_with(text: &str) -> Result<usize> {
    let all = fs::read_dir("/proc")?.flatten();
    let lines = all.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
    Ok(lines.filter(|line| line.contains(text)).count())
}
