//! `drill`: lists and runs drills, and checks their recordings. The help and the messages call a
//! recording a history.

mod host;
mod resource;
mod results;
mod run;

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use epoch_lab::Recording;
use epochctl_drill::report::{BEGINNING, Section};
use epochctl_drill::{DRILLS, Drill};
use serde_json::json;

use self::results::Results;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::table;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum DrillCommand {
    /// List the drills, and where each can run.
    List,
    /// Run drills, check their histories, and write a report. Exits with 1 if one fails.
    ///
    /// Without --cluster, each drill starts three nodes of its own on this machine, and no other
    /// cluster is contacted.
    Run(Box<run::DrillRunArgs>),
    /// Check histories that drills have written, without any cluster. Exits with 1 if one fails.
    Check {
        /// A history: one JSON object a line. `-` is stdin.
        #[arg(required = true, value_name = "FILE")]
        histories: Vec<PathBuf>,
        /// Also write an HTML report to this file.
        #[arg(long, value_name = "FILE")]
        report: Option<PathBuf>,
    },
}

impl DrillCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult<ExitCode> {
        match self {
            Self::List => list(cli).map(|()| ExitCode::SUCCESS),
            Self::Run(args) => args.run(cli).await,
            Self::Check { histories, report } => check(cli, &histories, report),
        }
    }
}

fn list(cli: &Globals) -> CliResult {
    let describe = |drill: &Drill| {
        let own = drill.runs_on_own();
        let running = drill.runs_on_running();
        json!({ "drill": drill.name, "about": drill.about, "own_cluster": own, "running_cluster": running })
    };
    let place = |drill: &Drill| match (drill.runs_on_own(), drill.runs_on_running()) {
        (true, true) => "also",
        (false, _) => "only",
        (_, false) => "no",
    };
    let drills: Vec<_> = DRILLS.iter().map(describe).collect();
    cli.printer.result(&json!({ "drills": drills }), || {
        table(
            DRILLS,
            &[
                ("DRILL", &|drill| drill.name.to_owned()),
                ("--cluster", &|drill| place(drill).to_owned()),
                ("WHAT IT DOES", &|drill| drill.about.to_owned()),
            ],
        )
    })
}

fn check(cli: &Globals, histories: &[PathBuf], report: Option<PathBuf>) -> CliResult<ExitCode> {
    let mut results = Results {
        report,
        ..Results::default()
    };
    if let Some(path) = results.report.as_ref().filter(|path| is_other_file(path)) {
        let message = format!(
            "--report would overwrite {}, which is no report",
            path.display()
        );
        return Err(CliError::usage(message, "name another file"));
    }
    for path in histories {
        results.sections.push(Section::of(&read(path)?));
    }
    results.write_report()?;
    results.print(cli)
}

/// Whether `path` is a non-empty file that is not a report. A new report must not overwrite such a
/// file. For example, the shell expands `--report *.jsonl` so that the report's path is a recording.
fn is_other_file(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = |file: File| file.take(BEGINNING.len() as u64).read_to_end(&mut head);
    path.is_file()
        && File::open(path).and_then(read).is_ok_and(|bytes| bytes > 0)
        && head != BEGINNING.as_bytes()
}

fn read(path: &Path) -> CliResult<Recording> {
    let recording = match path == Path::new("-") {
        true => Recording::read(std::io::stdin().lock()),
        false => File::open(path)
            .map_err(Into::into)
            .and_then(|file| Recording::read(BufReader::new(file))),
    };
    recording.map_err(|error| {
        let message = format!("cannot read the history {}: {error}", path.display());
        CliError::usage(
            message,
            "give a .jsonl file that `epochctl drill run` wrote",
        )
    })
}
