//! What to measure, with which programs, and for how long.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::rival::Rival;
use crate::{Packages, Shape};

/// How the clients of the shape `acquire` send their calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Calls {
    /// Each call is a request of its own.
    Single,
    /// Through the client library, which sends concurrent calls together.
    Batched,
}

/// The settings of one run.
#[derive(Clone)]
pub struct Settings {
    /// The shapes to run. If this is empty, all shapes run, or only the main shapes in a quick run.
    pub shapes: Vec<Shape>,
    /// Chooses the shorter defaults.
    pub quick: bool,
    /// If true, the run is limited to the shapes and cases that the scorecard needs. The exception
    /// is the shape named `job`, which still runs all of its cases.
    pub scorecard: bool,
    /// The numbers of clients to measure. If this is empty, each shape uses its own default.
    pub clients: Vec<usize>,
    /// If set, the shape `acquire` measures only this kind of call.
    pub calls: Option<Calls>,
    /// The numbers of held scopes to measure. If this is empty, each shape uses its own default.
    pub held: Vec<u64>,
    /// The length of one measurement. With `None`, each shape uses its own default.
    pub duration: Option<Duration>,
    /// How often each measurement is made.
    pub repetitions: u32,
    /// The number of the load generator's threads. The default is one for every four cores.
    pub threads: Option<usize>,
    /// A delay that is added to each `fdatasync` of the servers. This needs strace.
    pub flush: Option<Duration>,
    /// A round-trip time that is added between the servers. Calls from clients are not delayed.
    pub round_trip: Option<Duration>,
    /// The folder in which the servers get their temporary folders.
    pub data: PathBuf,
    /// The program `epochd`.
    pub epochd: PathBuf,
    /// The program `epochctl`, which installs the guard for the shape named `job`.
    pub epochctl: PathBuf,
    /// The packages that the Python and TypeScript rows use.
    pub packages: Packages,
    /// A folder with an earlier release's `guard.sql`, `python` and `node_modules`. If it is set, the
    /// shape `job` measures that release too.
    pub baseline: Option<PathBuf>,
    /// The program `etcd`, if it is to be measured too.
    pub etcd: Option<PathBuf>,
    /// Whether a lease table in PostgreSQL is to be measured too.
    pub postgres: bool,
    /// The command line, for the report.
    pub command: Vec<String>,
    /// Called with a line of progress for each step.
    pub on_step: Arc<dyn Fn(&str) + Send + Sync>,
}

impl Settings {
    /// The shapes to run, once each and in their usual order.
    pub(crate) fn chosen_shapes(&self) -> Vec<Shape> {
        let is_chosen = |shape: &Shape| match self.shapes.is_empty() {
            true if self.scorecard => shape.is_on_scorecard(),
            true => !self.quick || shape.is_main(),
            false => self.shapes.contains(shape),
        };
        Shape::ALL.into_iter().filter(is_chosen).collect()
    }

    /// Whether `shape` is measured on `rival` too.
    pub(crate) fn compares(&self, shape: Shape, rival: Rival) -> bool {
        match rival {
            Rival::Etcd => self.etcd.is_some() && shape.runs_on_etcd(),
            Rival::Postgres | Rival::PostgresAlone if shape == Shape::Job => self.postgres,
            Rival::Postgres => self.postgres && shape.runs_on_postgres() && !self.scorecard,
            Rival::PostgresAlone => false,
        }
    }

    pub(crate) fn clients_or(&self, default: &[usize]) -> Vec<usize> {
        rising(&self.clients, default)
    }

    /// Returns the highest number of clients that the user gave, or else `default`. Shapes that
    /// measure only one number of clients use this.
    pub(crate) fn most_clients_or(&self, default: usize) -> usize {
        self.clients.iter().copied().max().unwrap_or(default)
    }

    pub(crate) fn held_or(&self, default: &[u64]) -> Vec<u64> {
        rising(&self.held, default)
    }

    pub(crate) fn duration_or(&self, quick_s: u64, full_s: u64) -> Duration {
        let default_s = if self.quick { quick_s } else { full_s };
        self.duration.unwrap_or(Duration::from_secs(default_s))
    }

    /// The wrapper command under which the servers run. It is empty unless flushes are delayed.
    pub(crate) fn launcher(&self) -> Vec<OsString> {
        self.flush.map(slowing_flushes).unwrap_or_default()
    }

    /// The length of an ordinary measurement.
    pub(crate) fn window(&self) -> Duration {
        self.duration_or(1, 2)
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

fn rising<T: Copy + Ord>(given: &[T], default: &[T]) -> Vec<T> {
    let mut numbers = if given.is_empty() { default } else { given }.to_vec();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

impl fmt::Debug for Settings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut settings = formatter.debug_struct("Settings");
        settings.field("command", &self.command);
        settings.finish_non_exhaustive()
    }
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
