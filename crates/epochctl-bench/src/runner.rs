//! Runs the shapes one after another. Within a shape, the systems take turns.

use std::time::Duration;

use anyhow::{Context as _, Error, Result};
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use crate::figure::Findings;
use crate::report::HistorySetup;
use crate::rival::Rival;
use crate::system::Cluster;
use crate::system::epochd::Epochd;
use crate::{Report, Settings, Setup, Shape};

/// A run that is ready to start.
#[derive(Debug)]
pub struct Bench {
    settings: Settings,
    setup: Setup,
    /// What is left out, and why.
    remarks: Vec<String>,
}

impl Bench {
    /// Probes the machine, and asks the programs for their versions.
    ///
    /// # Errors
    /// A program is not what it should be, or the data folder cannot be written.
    pub fn prepare(mut settings: Settings) -> Result<Self> {
        let mut remarks = Vec::new();
        if settings
            .chosen_shapes()
            .into_iter()
            .any(Shape::uses_packages)
        {
            remarks = settings.packages.probe(&settings.data)?;
            if let Some(folder) = &settings.baseline {
                settings.packages.check_baseline(folder)?;
            }
        }
        let setup = Setup::probe(&settings)?;
        Ok(Self {
            settings,
            setup,
            remarks,
        })
    }

    /// Runs the shapes. This function blocks, because the load generator has its own runtime.
    ///
    /// If a shape fails on epochd, the report has no figures for that shape. If it fails on a
    /// rival, only that rival's figures are missing. The other shapes still run. After `interrupt`,
    /// the report has the shapes that had finished. In every case, all servers and their data are
    /// removed.
    pub fn run(self, interrupt: &CancellationToken) -> Report {
        let runtime = generator(self.setup.generator_threads);
        let mut report = Report::new(self.setup);
        report.notes.extend(self.remarks);
        for remark in &report.notes {
            (self.settings.on_step)(remark);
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
    let began = epoch_os::clock::boot();
    for shape in settings.chosen_shapes() {
        if let Err(error) = run_shape(shape, settings, began, report).await {
            fail(shape, "epochd", &error, settings, report);
        }
        report.elapsed_s = epoch_os::clock::since(began).as_secs();
    }
}

fn fail(shape: Shape, system: &str, error: &Error, settings: &Settings, report: &mut Report) {
    let failure = format!("{} failed on {system}: {error:#}", shape.name());
    (settings.on_step)(&failure);
    report.failures.push(failure);
}

/// Starts a cluster as the shapes do, and asks whether it keeps a history of grants. An epochd
/// whose storage format is below 3 keeps no history. It is still measured, but with a warning.
async fn check_history(settings: &Settings, report: &mut Report) -> Result<()> {
    let cluster = Cluster::<Epochd>::start(settings).await?;
    let status = cluster.client().await?.0.status().await?;
    let format = status.format;
    let kept = status.history.is_some();
    if !kept {
        let remark =
            "this epochd keeps no history of grants, so it does less work than one at format 3";
        (settings.on_step)(remark);
        report.notes.push(remark.to_owned());
    }
    report.setup.history = Some(HistorySetup { format, kept });
    Ok(())
}

/// Runs all repetitions of a shape. The systems take turns, so that a change in the machine's speed
/// affects all of them alike.
///
/// Fails only if the shape fails on epochd. If a rival fails, as etcd may on a very slow disk, the
/// other systems continue.
async fn run_shape(
    shape: Shape,
    settings: &Settings,
    began: Duration,
    report: &mut Report,
) -> Result<()> {
    if report.setup.history.is_none() {
        check_history(settings, report).await?;
    }
    let mut epochd = Findings::default();
    let mut rivals =
        Rival::ALL.map(|rival| settings.compares(shape, rival).then(Findings::default));
    let repetitions = match shape.is_repeated() {
        true => settings.repetitions,
        false => 1,
    };
    for number in 1..=repetitions {
        let announce = |system: &str| {
            let name = shape.name();
            let elapsed_s = epoch_os::clock::since(began).as_secs();
            let time = format!("{}:{:02}", elapsed_s / 60, elapsed_s % 60);
            (settings.on_step)(&format!(
                "{time} {name} on {system}, {number} of {repetitions}"
            ));
        };
        announce("epochd");
        epochd.append(Box::pin(shape.measure::<Epochd>(settings)).await?);
        if epochd.samples.is_empty() {
            // Something that the shape needs is not installed.
            epochd
                .remarks
                .iter()
                .for_each(|remark| (settings.on_step)(remark));
            break;
        }
        for (rival, so_far) in Rival::ALL.into_iter().zip(&mut rivals) {
            let Some(all) = so_far else { continue };
            announce(rival.name());
            match Box::pin(shape.measure_on(rival, settings)).await {
                Ok(findings) => all.append(findings),
                Err(error) => {
                    fail(shape, rival.name(), &error, settings, report);
                    *so_far = None;
                }
            }
        }
    }
    report.add(shape, epochd, rivals.map(Option::unwrap_or_default));
    Ok(())
}
