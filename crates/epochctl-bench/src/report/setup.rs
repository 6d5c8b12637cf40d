//! The programs, the machine and the command that a report's figures come from.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::{launched, postgres, stdout_of};
use serde::Serialize;

use crate::Settings;
use crate::machine::{self, Device};
use crate::rival::Rival;
use crate::statistics::{counted, rounded};
use crate::system::postgres::CONNECTIONS_MAX;

/// What a new cluster of epochd reports about its history of grants.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct HistorySetup {
    pub(crate) format: u32,
    pub(crate) kept: bool,
}

/// What is needed to repeat a run.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(Default))]
pub struct Setup {
    pub(super) command: String,
    pub(super) time: String,
    pub(super) epochd: String,
    pub(super) etcd: Option<String>,
    pub(super) postgres: Option<String>,
    /// Maps each language that has a worker program to its versions and the folder of its epochd
    /// package.
    packages: BTreeMap<&'static str, String>,
    /// The folder with the packages and the guard that jobs are compared with.
    #[serde(skip_serializing_if = "Option::is_none")]
    baseline: Option<String>,
    /// `None` until a cluster has started.
    pub(crate) history: Option<HistorySetup>,
    repetitions: u32,
    pub(crate) generator_threads: usize,
    cores: usize,
    processor: Option<String>,
    memory_bytes: Option<u64>,
    data_dir: String,
    data_in_memory: bool,
    device_counted: bool,
    fdatasync_ms: f64,
    added_flush_ms: Option<f64>,
    added_round_trip_ms: Option<f64>,
}

impl Setup {
    pub(crate) fn probe(settings: &Settings) -> Result<Self> {
        let data = &settings.data;
        let cores = machine::cores();
        let words: Vec<_> = settings.command.iter().map(|word| quoted(word)).collect();
        let etcd = settings
            .etcd
            .as_ref()
            .map(|program| version("etcd", program));
        let flush = machine::flush_time(data);
        let flush = flush.with_context(|| format!("cannot write in {}", data.display()))?;
        if settings.flush.is_some() {
            let traced = stdout_of(&mut launched(&settings.launcher(), Path::new("true")));
            traced
                .context("--flush needs strace 5.3 or later, and the right to trace a process")?;
        }
        let in_ms = |time: Duration| time.as_secs_f64() * 1e3;
        let found = settings.packages.found.iter();
        let baseline = settings.baseline.as_deref();
        Ok(Self {
            command: words.join(" "),
            time: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            epochd: version("epochd", &settings.epochd)?,
            etcd: etcd.transpose()?,
            postgres: postgres_version(settings)?,
            packages: found
                .map(|(language, about)| (language.name(), about.clone()))
                .collect(),
            baseline: baseline.map(|folder| folder.display().to_string()),
            history: None,
            repetitions: settings.repetitions,
            generator_threads: settings.threads.unwrap_or(cores.div_ceil(4)),
            cores,
            processor: machine::processor(),
            memory_bytes: machine::memory_bytes("MemTotal"),
            data_dir: data.display().to_string(),
            data_in_memory: machine::is_in_memory(data),
            device_counted: Device::of(data).is_some(),
            fdatasync_ms: in_ms(flush),
            added_flush_ms: settings.flush.map(in_ms),
            added_round_trip_ms: settings.round_trip.map(in_ms),
        })
    }

    /// A rival's name and version.
    pub(super) fn label(&self, rival: Rival) -> String {
        let version = match rival {
            Rival::Etcd => self.etcd.as_deref(),
            Rival::Postgres | Rival::PostgresAlone => self.postgres.as_deref(),
        };
        format!("{} {}", rival.name(), version.unwrap_or_default())
    }

    /// The setup as pairs of name and value, for display.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let mut machine = vec![counted(self.cores, "core")];
        machine.extend(self.processor.clone());
        let gibibytes = |bytes| format!("{} GiB", rounded(bytes as f64 / f64::from(1 << 30)));
        machine.extend(self.memory_bytes.map(gibibytes));
        let flush_ms = rounded(self.fdatasync_ms);
        let disk = format!("{}, where fdatasync takes {flush_ms} ms", self.data_dir);
        let method = format!(
            "median (lowest to highest) of {}; three nodes and the generator ({}) on one machine",
            counted(self.repetitions, "repetition"),
            counted(self.generator_threads, "thread")
        );
        let mut facts = vec![("epochd", self.epochd.clone())];
        if let Some(HistorySetup { format, kept }) = self.history {
            let state = if kept { "on" } else { "off" };
            facts.push(("history", format!("{state}, at format {format}")));
        }
        facts.extend(self.etcd.clone().map(|version| ("etcd", version)));
        if let Some(version) = &self.postgres {
            let table = format!(
                "{version}: a lease table on a primary and one synchronous standby, or alone, \
                 over Unix sockets; acquires share up to {CONNECTIONS_MAX} connections"
            );
            facts.push((Rival::Postgres.name(), table));
        }
        facts.extend(self.packages.clone());
        facts.extend(self.baseline.clone().map(|folder| ("baseline", folder)));
        facts.extend([("machine", machine.join(", ")), ("disk", disk)]);
        let added = |name, ms: Option<f64>| Some((name, format!("{} ms", rounded(ms?))));
        facts.extend(added("added flush", self.added_flush_ms));
        facts.extend(added("added round trip", self.added_round_trip_ms));
        facts.extend([
            ("figures", method),
            ("started", self.time.clone()),
            ("command", self.command.clone()),
        ]);
        facts
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let warnings = [
            (
                self.data_in_memory,
                "the data is on tmpfs, where a flush costs nothing: name a folder on a disk with --data-dir",
            ),
            (
                !self.device_counted,
                "the data's file system names no block device, so device writes are left out",
            ),
            (
                self.repetitions < 3,
                "with fewer than three repetitions, one disturbance can decide a figure",
            ),
            (
                cfg!(debug_assertions),
                "this epochctl is a debug build, so the generator is slow: use scripts/bench",
            ),
        ];
        let warnings = warnings.into_iter().filter(|(applies, _)| *applies);
        warnings.map(|(_, text)| text.to_owned()).collect()
    }
}

/// Returns PostgreSQL's version, or `None` if no chosen shape runs on the lease table.
fn postgres_version(settings: &Settings) -> Result<Option<String>> {
    let mut shapes = settings.chosen_shapes().into_iter();
    if !shapes.any(|shape| settings.compares(shape, Rival::Postgres)) {
        return Ok(None);
    }
    ensure!(
        settings.flush.is_none() && settings.round_trip.is_none(),
        "--flush and --round-trip do not slow PostgreSQL down: leave postgres out of --against"
    );
    let printed = stdout_of(Command::new(postgres::program("postgres")).arg("--version")).context(
        "--against postgres needs PostgreSQL's server: install it, or set EPOCHD_POSTGRES_BIN",
    )?;
    // The output looks like "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)".
    let printed = String::from_utf8_lossy(&printed);
    let version = printed.split_whitespace().nth(2);
    Ok(Some(
        version.context("postgres prints no version")?.to_owned(),
    ))
}

/// The version of epochd or etcd. The `--version` output of both begins with the program's name,
/// followed by the version.
fn version(name: &str, program: &Path) -> Result<String> {
    let is_not = || format!("{} is not {name}", program.display());
    let printed = stdout_of(Command::new(program).arg("--version").env_clear());
    let printed = String::from_utf8_lossy(&printed.with_context(is_not)?).into_owned();
    let line = printed.lines().next().unwrap_or_default();
    let (first, rest) = line.split_once(' ').unwrap_or_default();
    ensure!(first == name, "{}: its version is {line:?}", is_not());
    Ok(rest.trim_start_matches("Version: ").to_owned())
}

/// Quotes a word for a shell, if it needs quotes.
fn quoted(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "-_./,=:".contains(character);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_can_be_pasted_into_a_shell() {
        let words = ["--clients=1,16", "my disk", "it's", "$HOME", ""].map(quoted);
        assert_eq!(
            words.join(" "),
            r"--clients=1,16 'my disk' 'it'\''s' '$HOME' ''"
        );
    }
}
