//! `bench`: turns the flags into the bench's settings, runs it, and stores and prints the report.

mod counts;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::supervisor::signals::CaughtSignals;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::value_parser;
use epochctl_bench::{Bench, Calls, Packages, Report, Settings, Shape};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use self::counts::Counts;
use crate::args::{self, Globals};
use crate::exit::{CliError, CliResult};
use crate::local_run::{create_folder, find_program, unwritable};
use crate::output::{aligned, remark};

/// The upper limit of `--duration`. The bench's sessions get no keepalives, so a run must end within
/// their TTL of 24 h.
const DURATION_MAX: Duration = Duration::from_secs(3_600);
/// The upper limit of `--flush` and `--round-trip`. With a longer delay, the bench would give up before
/// a cluster had started.
const DELAY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Against {
    Etcd,
    #[value(alias = "postgresql")]
    Postgres,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// What to measure. Default: all shapes, which takes about an hour if etcd is measured too.
    #[arg(value_name = "SHAPE", value_delimiter = ',', value_parser = shape(), ignore_case = true)]
    shapes: Vec<Shape>,
    /// Run the same shapes on other systems too, such as etcd,postgres. The system `postgres` is a
    /// lease table with a synchronous standby; the shape `job` also runs without the standby.
    #[arg(long, value_name = "SYSTEM", value_delimiter = ',', ignore_case = true)]
    against: Vec<Against>,
    /// Run the shape `acquire` with only this kind of call, for example to profile it. Default: both
    /// kinds.
    #[arg(long, value_name = "KIND", value_parser = calls())]
    calls: Option<Calls>,
    /// Measure briefly. The defaults then are the main shapes only, and three repetitions.
    #[arg(long)]
    quick: bool,
    /// Run only what the report's scorecard needs, and all cases of the shape `job`.
    #[arg(long, conflicts_with = "quick")]
    scorecard: bool,
    /// Numbers of clients, workers, waiters or watchers, such as 1,64. Default: each shape's own.
    #[arg(long, value_name = "N", value_parser = |text: &str| Counts::parse(text, 1_usize..=4_096))]
    clients: Vec<Counts<usize>>,
    /// Numbers of held scopes for the shapes `restart`, `memory` and `growth`, such as 100k,1M.
    /// Default: each shape's own. This flag can also lower the 1,000 scopes of the shape `hold`.
    #[arg(long, value_name = "N", value_parser = |text: &str| Counts::parse(text, 0_u64..=100_000_000))]
    held: Vec<Counts<u64>>,
    /// How long each measurement lasts, after its warm-up. For the shape `steady`, this is the length
    /// of each of its ten periods. Default: each shape's own.
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// How often each measurement is made. The report has the median, the lowest and the highest.
    /// Default: 5, or 3 with --quick.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=100))]
    repetitions: Option<u32>,
    /// The load generator's threads. Default: one for every four cores.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    /// Add this time to each fdatasync of the servers, such as 2ms, as on a cloud disk. Needs strace.
    #[arg(long, value_name = "TIME", value_parser = delay)]
    flush: Option<Duration>,
    /// Add this round trip between the servers, such as 80ms, as between regions.
    #[arg(long, value_name = "TIME", value_parser = delay)]
    round_trip: Option<Duration>,
    /// A folder on the disk to measure. The nodes' data goes into temporary folders in it. Default:
    /// $TMPDIR, or /var/tmp.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The server to start. Default: the epochd beside this program, or on the PATH.
    #[arg(long, value_name = "FILE")]
    epochd: Option<PathBuf>,
    /// The epochctl that installs the guard for the shape `job`, for example an epochctl of another
    /// version. Default: this program.
    #[arg(long, value_name = "FILE")]
    epochctl: Option<PathBuf>,
    /// The Python for the shapes `job` and `hold`. It must be able to import epochd and psycopg.
    /// Default: python3, if it has both.
    #[arg(long, value_name = "FILE")]
    python: Option<PathBuf>,
    /// The Node.js for the shapes `job` and `hold`. Default: node, if it is on the PATH.
    #[arg(long, value_name = "FILE")]
    node: Option<PathBuf>,
    /// The node_modules folder with the packages epochd and pg. Default: ./node_modules, if it has
    /// them.
    #[arg(long, value_name = "DIR")]
    node_modules: Option<PathBuf>,
    /// An earlier release that the shape `job` measures too: a folder with its guard.sql, and its
    /// packages in python/ and node_modules/.
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// The etcd to start; implies --against etcd. Default: beside this program, or on the PATH.
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// The folder for report.html and report.json. Default: bench-<time>.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

fn shape() -> impl TypedValueParser<Value = Shape> {
    let values = Shape::ALL.map(|shape| PossibleValue::new(shape.name()).help(shape.about()));
    PossibleValuesParser::new(values).try_map(|name| {
        let mut shapes = Shape::ALL.into_iter();
        let shape = shapes.find(|shape| shape.name().eq_ignore_ascii_case(&name));
        shape.ok_or("there is no such shape")
    })
}

fn calls() -> impl TypedValueParser<Value = Calls> {
    PossibleValuesParser::new(["single", "batched"]).map(|kind| match kind.as_str() {
        "single" => Calls::Single,
        _ => Calls::Batched,
    })
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = args::positive(text)?;
    args::require(duration, duration <= DURATION_MAX, "it must be at most 1h")
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = epoch_proto::duration::parse(text).map_err(|error| error.to_string())?;
    args::require(delay, delay <= DELAY_MAX, "it must be at most 5s")
}

/// Returns the folder for the nodes' data. The default is not /tmp, because many systems keep /tmp in
/// memory.
fn data_folder(given: Option<PathBuf>) -> CliResult<PathBuf> {
    let temporary = std::env::var_os("TMPDIR").filter(|folder| !folder.is_empty());
    let folder = given.unwrap_or_else(|| temporary.unwrap_or("/var/tmp".into()).into());
    let usable = tempfile::tempfile_in(&folder).and_then(|_| std::path::absolute(&folder));
    usable.map_err(|error| {
        let message = format!("cannot keep data in {}: {error}", folder.display());
        CliError::usage(message, "name an existing folder with --data-dir")
    })
}

impl BenchArgs {
    fn settings(self) -> CliResult<Settings> {
        let is_compared =
            self.shapes.is_empty() || self.shapes.iter().any(|shape| shape.runs_on_etcd());
        let wants_etcd =
            is_compared && (self.against.contains(&Against::Etcd) || self.etcd.is_some());
        let etcd = wants_etcd.then(|| find_program("etcd", self.etcd));
        let epochctl = self.epochctl.or_else(|| std::env::current_exe().ok());
        let arguments = std::env::args_os().skip(1);
        Ok(Settings {
            shapes: self.shapes,
            quick: self.quick,
            scorecard: self.scorecard,
            clients: self
                .clients
                .into_iter()
                .flat_map(|counts| counts.0)
                .collect(),
            calls: self.calls,
            held: self.held.into_iter().flat_map(|counts| counts.0).collect(),
            duration: self.duration,
            repetitions: self.repetitions.unwrap_or(if self.quick { 3 } else { 5 }),
            threads: self.threads.map(usize::from),
            flush: self.flush.filter(|delay| !delay.is_zero()),
            round_trip: self.round_trip.filter(|delay| !delay.is_zero()),
            data: data_folder(self.data_dir)?,
            epochd: find_program("epochd", self.epochd)?,
            epochctl: find_program("epochctl", epochctl)?,
            packages: Packages::new(self.python, self.node, self.node_modules),
            baseline: self.baseline,
            etcd: etcd.transpose()?,
            postgres: self.against.contains(&Against::Postgres),
            command: std::iter::once("epochctl".to_owned())
                .chain(arguments.map(|argument| argument.to_string_lossy().into_owned()))
                .collect(),
            on_step: Arc::new(|step| remark(step)),
        })
    }

    pub(crate) async fn run(mut self, cli: &Globals) -> CliResult {
        crate::local_run::require_linux("bench")?;
        let out = self.out.take();
        let bench = Bench::prepare(self.settings()?).map_err(|error| {
            CliError::usage(format!("{error:#}"), "see `epochctl bench --help`")
        })?;
        let mut signals = CaughtSignals::terminating()?;
        let folder = create_folder("bench", out)?;
        let interrupt = CancellationToken::new();
        let mut running = spawn_blocking({
            let interrupt = interrupt.clone();
            move || bench.run(&interrupt)
        });
        let ran = loop {
            tokio::select! {
                ran = &mut running => break ran,
                // Keep waiting even after a second signal: the bench is killing its servers, which is
                // quick.
                _signal = signals.next() => interrupt.cancel(),
            }
        };
        let report = ran.map_err(|error| CliError::local(error, "report it"))?;
        if report.is_empty() {
            // Remove the folder only if it is empty: `remove_dir` fails otherwise.
            drop(fs::remove_dir(&folder));
        } else {
            // Print the report before storing it, so that the figures survive an unwritable folder.
            cli.printer.result(&report, || text(&report))?;
            store(&report, &folder)?;
        }
        match (report.failures.first(), report.interrupted) {
            (_, true) => Err(CliError::local(
                "interrupted",
                "run the remaining shapes by name",
            )),
            (Some(failure), _) => Err(CliError::local(
                failure,
                "if the machine was busy, run that shape again by name",
            )),
            (None, false) => Ok(()),
        }
    }
}

fn store(report: &Report, folder: &Path) -> CliResult {
    let page = folder.join("report.html");
    let json = folder.join("report.json");
    let document = serde_json::to_vec(report).map_err(std::io::Error::from);
    let written = document.and_then(|document| fs::write(&json, document));
    written.map_err(unwritable(&json))?;
    fs::write(&page, report.html()).map_err(unwritable(&page))?;
    remark(format!("the report is {}", page.display()));
    Ok(())
}

fn text(report: &Report) -> String {
    let mut parts = Vec::new();
    for table in report.tables() {
        let header = table.header.iter().map(|name| {
            // Leave the unit in lower case: in capitals, µs would look like ms.
            let (words, unit) = name.split_at(name.find('(').unwrap_or(name.len()));
            words.to_uppercase() + unit
        });
        let rows = aligned(std::iter::once(header.collect()).chain(table.rows));
        parts.push(format!("{}\n{rows}", table.title));
    }
    let facts = report.setup.facts().into_iter();
    let mut lines = vec![aligned(facts.map(|(name, fact)| [name.to_owned(), fact]))];
    lines.extend(report.notes.iter().map(|note| format!("note: {note}")));
    lines.extend(report.failures.iter().cloned());
    parts.push(lines.join("\n"));
    parts.join("\n\n")
}
