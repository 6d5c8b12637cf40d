//! Running the shapes: each in turn, and within a shape the systems alternately.

use std::time::Duration;

use anyhow::{Context as _, Error, Result};
use epoch_drill::clock;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use crate::figure::Findings;
use crate::system::System;
use crate::system::epochd::Epochd;
use crate::system::etcd::Etcd;
use crate::{Report, Settings, Setup, Shape};

/// A run that is ready to start.
#[derive(Debug)]
pub struct Bench {
    settings: Settings,
    setup: Setup,
}

impl Bench {
    /// Probes the machine, and asks the programs for their versions.
    ///
    /// # Errors
    /// A program is not what it should be, or the data folder cannot be written.
    pub fn prepare(settings: Settings) -> Result<Self> {
        let setup = Setup::probe(&settings)?;
        Ok(Self { settings, setup })
    }

    /// Runs the shapes, and blocks meanwhile: the generator has a runtime of its own.
    ///
    /// A shape that fails has no figures in the report, or only epochd's if etcd failed. The others
    /// still run. After `interrupt`, the report has the shapes that had ended. No server or data is
    /// left either way.
    pub fn run(self, interrupt: &CancellationToken) -> Report {
        let runtime = generator(self.setup.generator_threads);
        let mut report = Report::new(self.setup);
        for note in &report.notes {
            (self.settings.on_step)(note);
        }
        match runtime {
            Ok(runtime) => {
                let all = Box::pin(run_all(&self.settings, &mut report));
                let ended = runtime.block_on(interrupt.run_until_cancelled(all));
                report.interrupted = ended.is_none();
            }
            Err(error) => report.failures.push(format!("{error:#}")),
        }
        report
    }
}

fn generator(threads: usize) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(threads).enable_all().build();
    runtime.context("cannot start the generator")
}

async fn run_all(settings: &Settings, report: &mut Report) {
    let began = clock::boot();
    for shape in settings.chosen_shapes() {
        let mut fail = |error: Error| {
            let failure = format!("{error:#}");
            (settings.on_step)(&failure);
            report.failures.push(failure);
        };
        match repeat(shape, settings, began, &mut fail).await {
            Ok([epochd, etcd]) => report.add(shape, epochd, etcd),
            Err(error) => fail(error),
        }
        report.elapsed_s = clock::since(began).as_secs();
    }
}

/// Alternates, so that a machine that changes its speed affects both systems alike.
///
/// If etcd fails, as it may on a very slow disk, epochd goes on alone.
async fn repeat(
    shape: Shape,
    settings: &Settings,
    began: Duration,
    mut on_etcd_failure: impl FnMut(Error),
) -> Result<[Findings; 2]> {
    let mut epochd = Findings::default();
    let mut etcd = (settings.etcd.is_some() && shape.runs_on_etcd()).then(Findings::default);
    let repetitions = match shape.is_repeated() {
        true => settings.repetitions,
        false => 1,
    };
    for number in 1..=repetitions {
        let announce = |system: &str| {
            let (name, elapsed_s) = (shape.name(), clock::since(began).as_secs());
            let time = format!("{}:{:02}", elapsed_s / 60, elapsed_s % 60);
            (settings.on_step)(&format!(
                "{time} {name} on {system}, {number} of {repetitions}"
            ));
        };
        announce(Epochd::NAME);
        once::<Epochd>(shape, settings, &mut epochd).await?;
        if let Some(findings) = &mut etcd {
            announce(Etcd::NAME);
            if let Err(error) = once::<Etcd>(shape, settings, findings).await {
                on_etcd_failure(error);
                etcd = None;
            }
        }
    }
    Ok([epochd, etcd.unwrap_or_default()])
}

async fn once<S: System>(shape: Shape, settings: &Settings, all: &mut Findings) -> Result<()> {
    let findings = Box::pin(shape.measure::<S>(settings)).await;
    let findings = findings.with_context(|| format!("{} failed on {}", shape.name(), S::NAME))?;
    all.samples.extend(findings.samples);
    all.notes.extend(findings.notes);
    Ok(())
}
