//! Runs the shapes one after another. Within a shape, the systems take turns.

use std::collections::BTreeMap;

use anyhow::{Context as _, Error, Result};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::figure::Findings;
use crate::report::Report;
use crate::rival::Rival;
use crate::settings::Settings;
use crate::shape::Shape;
use crate::shapes;

/// Runs the shapes, and adds their figures and failures to `report`.
///
/// If a shape fails on epochd, the report has no figures for that shape. If it fails on a rival,
/// only that rival's figures are missing. The other shapes still run. After a signal, the report
/// has the shapes that had finished. In every case, all servers and their data are removed.
pub(crate) fn run(settings: &Settings, report: &mut Report) -> Result<()> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(report.setup.generator_threads);
    let runtime = builder.enable_all().build();
    let runtime = runtime.context("cannot start the generator")?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        // A signal drops the running shape, and with it that shape's servers.
        tokio::select! {
            () = Box::pin(run_all(settings, report)) => return Ok(()),
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        report.failures.push("the run was interrupted".to_owned());
        Ok(())
    })
}

async fn run_all(settings: &Settings, report: &mut Report) {
    for shape in settings.shapes() {
        if let Err(error) = run_shape(shape, settings, report).await {
            fail(shape, "epochd", &error, report);
        }
    }
}

fn fail(shape: Shape, system: &str, error: &Error, report: &mut Report) {
    let failure = format!("{shape} failed on {system}: {error:#}");
    eprintln!("{failure}");
    report.failures.push(failure);
}

/// Runs all repetitions of a shape. The systems take turns, so that a change in the machine's speed
/// affects all of them alike.
///
/// Fails only if the shape fails on epochd. If a rival fails, as etcd may on a very slow disk, the
/// other systems continue.
async fn run_shape(shape: Shape, settings: &Settings, report: &mut Report) -> Result<()> {
    let mut epochd = Findings::default();
    let mut rivals: BTreeMap<_, _> = Rival::ALL
        .into_iter()
        .filter(|rival| settings.compares(shape, *rival))
        .map(|rival| (rival, Findings::default()))
        .collect();
    let repetitions = match shape.is_repeated() {
        true => settings.repetitions,
        false => 1,
    };
    for number in 1..=repetitions {
        let announce = |system: &str| eprintln!("{shape} on {system}, {number} of {repetitions}");
        announce("epochd");
        epochd.append(Box::pin(shapes::on_epochd(shape, settings)).await?);
        for rival in Rival::ALL {
            let Some(so_far) = rivals.get_mut(&rival) else {
                continue;
            };
            announce(rival.name());
            match Box::pin(shapes::on_rival(shape, rival, settings)).await {
                Ok(findings) => so_far.append(findings),
                Err(error) => {
                    fail(shape, rival.name(), &error, report);
                    rivals.remove(&rival);
                }
            }
        }
    }
    report.add(shape, &epochd, &rivals);
    Ok(())
}
