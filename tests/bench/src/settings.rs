//! The command line: what to measure, with which programs, and for how long.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::builder::{PathBufValueParser, RangedU64ValueParser, TypedValueParser};
use clap::{ValueEnum as _, value_parser};

use crate::packages::Packages;
use crate::rival::Rival;
use crate::shape::Shape;

/// Measures epochd beside etcd, on clusters of its own. Run it through scripts/bench.
#[derive(Debug, clap::Parser)]
// scripts/bench puts its own flags first, and a later flag replaces an earlier one.
#[command(args_override_self = true)]
pub(crate) struct Settings {
    /// What to measure. Default: all shapes.
    #[arg(value_name = "SHAPE")]
    shapes: Vec<Shape>,
    /// Numbers of clients, workers or waiters, such as 1,64. Default: each shape's own.
    #[arg(long, value_name = "N", value_delimiter = ',')]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=4_096))]
    clients: Vec<usize>,
    /// How many scopes `restart`, `memory`, `growth` and `hold` hold. Default: each shape's own.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub(crate) held: Option<u64>,
    /// How long each measurement lasts, after its warm-up. Default: each shape's own.
    #[arg(long, value_name = "TIME", value_parser = positive_time)]
    pub(crate) duration: Option<Duration>,
    /// How often each measurement is made.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    pub(crate) repetitions: u32,
    /// Add this time to each fdatasync of the nodes, such as 2ms, as on a cloud disk. Needs strace.
    #[arg(long, value_name = "TIME", value_parser = positive_time)]
    pub(crate) flush: Option<Duration>,
    /// Add this round trip between the nodes, such as 80ms, as between regions.
    #[arg(long, value_name = "TIME", value_parser = positive_time)]
    pub(crate) round_trip: Option<Duration>,
    /// Leave out etcd, which otherwise comes from the PATH.
    #[arg(long)]
    no_etcd: bool,
    /// Run `job` on a lease table in PostgreSQL too, with and without a synchronous standby.
    // The added delays would not slow PostgreSQL down.
    #[arg(long, conflicts_with_all = ["flush", "round_trip"])]
    lease_table: bool,
    /// A folder on the disk to measure. The servers get temporary folders in it.
    // The default is not /tmp, because many systems keep /tmp in memory.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp", value_parser = existing_path())]
    pub(crate) data_dir: PathBuf,
    /// A new file for the report in JSON, which has every repetition.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// The server to measure.
    #[arg(long, value_name = "FILE", value_parser = existing_path())]
    pub(crate) epochd: PathBuf,
    /// The epochctl that installs the guard for `job`.
    #[arg(long, value_name = "FILE", value_parser = existing_path())]
    pub(crate) epochctl: PathBuf,
    #[command(flatten)]
    pub(crate) packages: Packages,
}

fn positive_time(text: &str) -> Result<Duration> {
    let time = humantime::parse_duration(text)?;
    ensure!(!time.is_zero(), "it must be above zero");
    Ok(time)
}

fn existing_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(std::fs::canonicalize)
}

impl Settings {
    /// The shapes to run, once each and in their usual order.
    pub(crate) fn shapes(&self) -> impl Iterator<Item = Shape> {
        let all = Shape::value_variants().iter().copied();
        all.filter(|shape| self.shapes.is_empty() || self.shapes.contains(shape))
    }

    /// Whether `shape` is measured on `rival` too.
    pub(crate) fn compares(&self, shape: Shape, rival: Rival) -> bool {
        match rival {
            Rival::Etcd => !self.no_etcd && shape.runs_on_etcd(),
            Rival::Postgres | Rival::PostgresAlone => self.lease_table && shape == Shape::Job,
        }
    }

    /// Returns the numbers of clients that the user gave, or else `default`, in rising order.
    pub(crate) fn clients_or(&self, default: &[usize]) -> Vec<usize> {
        if self.clients.is_empty() {
            return default.to_vec();
        }
        let mut numbers = self.clients.clone();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Returns the highest number of clients that the user gave, or else `default`. Shapes that
    /// measure only one number of clients use this.
    pub(crate) fn most_clients_or(&self, default: usize) -> usize {
        self.clients.iter().copied().max().unwrap_or(default)
    }

    /// The wrapper command under which the servers run. It is empty unless flushes are delayed.
    pub(crate) fn launcher(&self) -> Vec<OsString> {
        self.flush.map(slowing_flushes).unwrap_or_default()
    }

    /// The length of an ordinary measurement.
    pub(crate) fn window(&self) -> Duration {
        self.duration.unwrap_or(Duration::from_secs(2))
    }

    /// How long a load runs before it is measured.
    pub(crate) fn warm_up(&self) -> Duration {
        self.window() / 5
    }

    /// How long a filled cluster is left alone before its memory is read or it is killed.
    pub(crate) fn rest(&self) -> Duration {
        self.window().min(Duration::from_secs(2))
    }
}

/// Returns the strace command that delays each flush. strace detaches itself, so the servers keep
/// their process ids.
///
/// strace interrupts a new thread at every system call, until the thread makes one of the traced
/// calls. If only `fdatasync` were traced, a thread that never flushes would stay slow. So the
/// command also traces the first system calls that a new glibc, Rust or Go thread makes.
fn slowing_flushes(by: Duration) -> Vec<OsString> {
    let strace = format!(
        "strace -D -f -qq --seccomp-bpf -o /dev/null -e signal=none \
         -e trace=fdatasync,set_robust_list,sigaltstack -e inject=fdatasync:delay_enter={}",
        by.as_micros()
    );
    strace.split(' ').map(OsString::from).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "needs tools (shell): run scripts/test all"]
    fn slow_flushes_stop_no_other_system_call() {
        let child = "(for _ in {1..1000}; do : >/dev/null; done; exec cat /proc/self/status); :";
        let launcher = slowing_flushes(Duration::from_millis(2));
        let mut strace = Command::new(&launcher[0]);
        let output = strace.args(&launcher[1..]).args(["bash", "-c", child]);
        let status = String::from_utf8(output.output().unwrap().stdout).unwrap();
        let stops = |line: &str| {
            let count = line.strip_prefix("voluntary_ctxt_switches:")?;
            count.trim().parse::<u32>().ok()
        };
        assert!(status.lines().find_map(stops).unwrap() < 1_000, "{status}");
    }
}
