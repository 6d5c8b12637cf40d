//! What `/proc` reports about a process.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};

/// Field `number` of `/proc/<pid>/stat`, numbered as in proc(5), from 3 on.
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

/// User and system time of all threads, to about 10 ms.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let ticks = stat(pid, 14)?.parse::<u64>()? + stat(pid, 15)?.parse::<u64>()?;
    let per_second = rustix::param::clock_ticks_per_second();
    Ok(Duration::from_millis(ticks * 1_000 / per_second))
}

/// Resident memory.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    Ok(stat(pid, 24)?.parse::<u64>()? * u64::try_from(rustix::param::page_size())?)
}
