//! The programs, the machine and the command that a report's figures come from.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::{launched, postgres, stdout_of};
use serde::Serialize;

use crate::machine;
use crate::rival::Rival;
use crate::settings::Settings;
use crate::shape::Shape;
use crate::statistics::{counted, rounded};
use crate::system::etcd;

/// What is needed to repeat a run.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Setup {
    command: Vec<String>,
    time: String,
    /// The version of each program that the run uses. A language's entry also has the folder of its
    /// epochd package.
    versions: BTreeMap<&'static str, String>,
    repetitions: u32,
    pub(crate) generator_threads: usize,
    cores: usize,
    processor: Option<String>,
    data_dir: String,
    fdatasync_ms: f64,
    /// Why the figures may mislead.
    warnings: Vec<&'static str>,
}

impl Setup {
    /// Probes the machine, and asks the programs for their versions. Fails if a program that the run
    /// needs does not work, or if the data folder cannot be written.
    pub(crate) fn probe(settings: &Settings) -> Result<Self> {
        let data = &settings.data_dir;
        let cores = machine::cores();
        let flush = machine::flush_time(data);
        let flush = flush.with_context(|| format!("cannot write in {}", data.display()))?;
        if settings.flush.is_some() {
            let traced = stdout_of(&mut launched(&settings.launcher(), Path::new("true")));
            traced
                .context("--flush needs strace 5.3 or later, and the right to trace a process")?;
        }
        let words = std::env::args_os();
        Ok(Self {
            command: words.map(|word| word.display().to_string()).collect(),
            time: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            versions: versions(settings)?,
            repetitions: settings.repetitions,
            generator_threads: cores.div_ceil(4),
            cores,
            processor: machine::processor(),
            data_dir: data.display().to_string(),
            fdatasync_ms: flush.as_secs_f64() * 1e3,
            warnings: warnings(settings),
        })
    }

    /// The setup as pairs of name and value, for display.
    pub(super) fn facts(&self) -> Vec<(&'static str, String)> {
        let mut machine = vec![counted(self.cores, "core")];
        machine.extend(self.processor.clone());
        let flush_ms = rounded(self.fdatasync_ms);
        let disk = format!("{}, where fdatasync takes {flush_ms} ms", self.data_dir);
        let method = format!(
            "median (lowest to highest) of {}; three nodes and the generator ({}) on one machine",
            counted(self.repetitions, "repetition"),
            counted(self.generator_threads, "thread")
        );
        let mut facts: Vec<_> = self.versions.clone().into_iter().collect();
        facts.extend([
            ("machine", machine.join(", ")),
            ("disk", disk),
            ("figures", method),
            ("started", self.time.clone()),
            ("command", self.command.join(" ")),
        ]);
        for warning in &self.warnings {
            facts.push(("warning", (*warning).to_owned()));
        }
        facts
    }
}

fn warnings(settings: &Settings) -> Vec<&'static str> {
    let warnings = [
        (
            machine::is_in_memory(&settings.data_dir),
            "the data is on tmpfs, where a flush costs nothing: name a folder on a disk with --data-dir",
        ),
        (
            settings.repetitions < 3,
            "with fewer than three repetitions, one disturbance can decide a figure",
        ),
        (
            cfg!(debug_assertions),
            "this bench is a debug build, so the generator is slow: use scripts/bench",
        ),
    ];
    let warnings = warnings.into_iter().filter(|(applies, _)| *applies);
    warnings.map(|(_, text)| text).collect()
}

fn versions(settings: &Settings) -> Result<BTreeMap<&'static str, String>> {
    let epochd = version("epochd", Command::new(&settings.epochd))?;
    let mut versions = BTreeMap::from([("epochd", epochd)]);
    let uses_etcd = |shape| settings.compares(shape, Rival::Etcd);
    if settings.shapes().any(uses_etcd) {
        let version = version("etcd", etcd::command(&[]));
        let advice = "put etcd on the PATH, or give --no-etcd";
        versions.insert("etcd", version.context(advice)?);
    }
    if settings.shapes().any(|shape| shape == Shape::Job) {
        let version = version("postgres", Command::new(postgres::program("postgres")));
        let advice = "job needs PostgreSQL's server: install it, or set EPOCHD_POSTGRES_BIN";
        versions.insert("postgres", version.context(advice)?);
    }
    if settings.shapes().any(Shape::uses_packages) {
        for language in settings.packages.languages() {
            let about = settings.packages.describe(language, &settings.data_dir)?;
            versions.insert(language.name(), about);
        }
    }
    Ok(versions)
}

/// Returns a server's version. The `--version` output of each server begins with its name, which is
/// followed by the version.
fn version(name: &str, mut server: Command) -> Result<String> {
    let is_not = format!("{} is not {name}", server.get_program().display());
    let printed = stdout_of(server.arg("--version")).context(is_not.clone())?;
    let printed = String::from_utf8_lossy(&printed);
    let line = printed.lines().next().unwrap_or_default();
    let (first, rest) = line.split_once(' ').unwrap_or_default();
    ensure!(first == name, "{is_not}: its version is {line:?}");
    Ok(rest.trim_start_matches("Version: ").to_owned())
}
