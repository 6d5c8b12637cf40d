//! What the kernel reports about processors, processes and the disk.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::procfs;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use rustix::fs::statfs;

/// `TMPFS_MAGIC` in statfs(2).
const TMPFS: i128 = 0x0102_1994;
/// The number of flushes from which the median flush time is taken.
const FLUSHES: usize = 51;
const BLOCK: [u8; 4096] = [1; 4096];

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn processor() -> Option<String> {
    let table = fs::read_to_string("/proc/cpuinfo").ok()?;
    let mut fields = table.lines().filter_map(|line| line.split_once(':'));
    let (_, model) = fields.find(|(name, _)| name.trim() == "model name")?;
    Some(model.trim().to_owned())
}

/// Returns the user and system time of all threads that a process has had. This uses the process's
/// CPU clock, because `/proc` has a resolution of only 10 ms.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?));
    let time = clock.and_then(|clock| clock.now());
    Ok(time.with_context(|| format!("no process {pid}"))?.into())
}

/// Returns the CPU time of a process and of its children, including children that have ended.
pub(crate) fn family_cpu_time(pid: u32) -> Result<Duration> {
    // A child that has just ended has no CPU clock. Its time is part of `ended_children_cpu_time`.
    let children: Duration = procfs::children(pid)?.into_iter().flat_map(cpu_time).sum();
    Ok(cpu_time(pid)? + children + procfs::ended_children_cpu_time(pid)?)
}

pub(crate) fn is_in_memory(folder: &Path) -> bool {
    statfs(folder).is_ok_and(|file_system| i128::from(file_system.f_type) == TMPFS)
}

/// The median time to overwrite 4 KiB in `folder`, and `fdatasync` it.
pub(crate) fn flush_time(folder: &Path) -> Result<Duration> {
    let mut file = tempfile::tempfile_in(folder)?;
    // Allocate the block in advance, as the measured systems do for their logs.
    file.write_all(&BLOCK)?;
    file.sync_all()?;
    let mut times = Vec::new();
    for _ in 0..FLUSHES {
        let began = epoch_os::clock::boot();
        file.write_all_at(&BLOCK, 0)?;
        file.sync_data()?;
        times.push(epoch_os::clock::since(began));
    }
    times.sort_unstable();
    Ok(times[FLUSHES / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_includes_threads_that_have_ended() {
        let own = || cpu_time(std::process::id()).unwrap();
        let enough = own() + Duration::from_millis(5);
        let work = std::thread::spawn(move || while own() < enough {});
        work.join().unwrap();
        assert!(own() >= enough);
    }
}
