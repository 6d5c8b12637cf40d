//! What the kernel reports about processors, memory and the disk.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::fs::{major, minor, stat, statfs};

/// The unit in which the block layer counts, whatever the device's own sector size is.
const SECTOR_BYTES: u64 = 512;
/// `TMPFS_MAGIC` in statfs(2).
const TMPFS: i128 = 0x0102_1994;
/// The number of flushes from which the median flush time is taken.
const FLUSHES: usize = 51;

pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn processor() -> Option<String> {
    let table = fs::read_to_string("/proc/cpuinfo").ok()?;
    field(&table, "model name").map(str::to_owned)
}

/// A line of `/proc/meminfo`, such as `MemAvailable`.
pub(crate) fn memory_bytes(name: &str) -> Option<u64> {
    bytes_in(&fs::read_to_string("/proc/meminfo").ok()?, name)
}

fn bytes_in(table: &str, name: &str) -> Option<u64> {
    let kibibytes = field(table, name)?.strip_suffix(" kB")?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

fn field<'a>(table: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = table.lines().filter_map(|line| line.split_once(':'));
    Some(pairs.find(|(key, _)| key.trim() == name)?.1.trim())
}

pub(crate) fn is_in_memory(folder: &Path) -> bool {
    statfs(folder).is_ok_and(|file_system| i128::from(file_system.f_type) == TMPFS)
}

/// The time of all processors since the machine started, in clock ticks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ticks {
    pub(crate) all: u64,
    /// Idle time, including waits for a disk.
    pub(crate) idle: u64,
    /// The time that the hypervisor gave to other machines.
    pub(crate) stolen: u64,
}

impl Ticks {
    pub(crate) fn now() -> Result<Self> {
        Self::parse(&fs::read_to_string("/proc/stat")?).context("/proc/stat has no CPU times")
    }

    /// Parses the first line of `/proc/stat`, as described in proc(5). The columns after the eighth
    /// are ignored, because they repeat parts of the first two.
    fn parse(stat: &str) -> Option<Self> {
        let columns = stat.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = columns
            .map(|column| column.parse().ok())
            .collect::<Option<_>>()?;
        Some(Self {
            all: ticks.iter().sum(),
            idle: ticks.get(3)? + ticks.get(4)?,
            stolen: *ticks.get(7)?,
        })
    }
}

/// A temporary file for timing flushes.
pub(crate) struct FlushProbe(File);

impl FlushProbe {
    const BLOCK: [u8; 4096] = [1; 4096];

    pub(crate) fn new(folder: &Path) -> Result<Self> {
        let mut file = tempfile::tempfile_in(folder)?;
        // Allocate the block in advance, as the measured systems do for their logs.
        file.write_all(&Self::BLOCK)?;
        file.sync_all()?;
        Ok(Self(file))
    }

    /// The time to overwrite 4 KiB and `fdatasync` it.
    pub(crate) fn time(&self) -> Result<Duration> {
        let began = epoch_os::clock::boot();
        self.0.write_all_at(&Self::BLOCK, 0)?;
        self.0.sync_data()?;
        Ok(epoch_os::clock::since(began))
    }
}

/// The median time of a flush in `folder`.
pub(crate) fn flush_time(folder: &Path) -> Result<Duration> {
    let probe = FlushProbe::new(folder)?;
    let mut times: Vec<_> = (0..FLUSHES).map(|_| probe.time()).collect::<Result<_>>()?;
    times.sort_unstable();
    Ok(times[FLUSHES / 2])
}

/// A block device's counters. The bench does not use a process's own `write_bytes`, because that
/// counts a whole folio (a group of pages in the page cache) for even a small write.
#[derive(Debug, Clone)]
pub(crate) struct Device(PathBuf);

impl Device {
    /// Returns the device that holds `folder`. `None` if the file system names no block device, as
    /// with tmpfs and overlays.
    pub(crate) fn of(folder: &Path) -> Option<Self> {
        let number = stat(folder).ok()?.st_dev;
        let path = format!("/sys/dev/block/{}:{}/stat", major(number), minor(number));
        Some(Self(path.into())).filter(|device| device.written_bytes().is_some())
    }

    /// Returns the bytes that all processes have written to the device since the machine started.
    pub(crate) fn written_bytes(&self) -> Option<u64> {
        written_bytes_in(&fs::read_to_string(&self.0).ok()?)
    }
}

/// Parses a device's `stat` file. Its columns are described in the kernel's
/// `Documentation/block/stat.rst`.
fn written_bytes_in(stat: &str) -> Option<u64> {
    Some(stat.split_whitespace().nth(6)?.parse::<u64>().ok()? * SECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stolen_time_is_the_eighth_column_and_guests_count_once() {
        let ticks = Ticks::parse("cpu  1 2 4 8 16 32 64 128 256 512\ncpu0 1").unwrap();
        assert_eq!((ticks.all, ticks.idle, ticks.stolen), (255, 24, 128));
        assert_eq!(Ticks::parse("cpu  1 2 4 8\ncpu0 1 2 4 8"), None);
    }

    #[test]
    fn written_bytes_are_the_seventh_column_in_sectors() {
        let stat = "  11   12 13   14  15   16 17  18        0   20  21\n";
        assert_eq!(written_bytes_in(stat), Some(17 * 512));
        assert_eq!(written_bytes_in("1 2 3"), None);
    }

    #[test]
    fn a_line_of_meminfo_is_found_by_its_whole_name() {
        let table = "Active(anon):     7 kB\nActive:       2 kB\nHugePages_Total:  3\n";
        assert_eq!(bytes_in(table, "Active"), Some(2_048));
        assert_eq!(bytes_in(table, "HugePages_Total"), None);
        assert_eq!(bytes_in(table, "MemTotal"), None);
    }
}
