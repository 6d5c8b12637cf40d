//! Measures a whole job, which acquires a new scope, writes one row to PostgreSQL, and releases the
//! scope.
//!
//! Each system's job is written once in each language: in `job/rust.rs`, and in `workers/`.

mod case;
mod database;
mod rust;
mod servers;
mod tally;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use self::case::{Case, JobForm, RENEW_EVERY, TTL};
use self::database::{SQL, WRITER};
use self::servers::{Grantor, Servers};
use self::tally::Tally;
use crate::figure::{Figure, Findings};
use crate::load::{Gauges, Load};
use crate::packages::{Language, Worker};
use crate::rival::Rival;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::System as _;

/// The length of one measurement. It is shorter than in other shapes, because a repetition has up
/// to 34 measurements.
const WINDOW: Duration = Duration::from_millis(1_500);
/// The jobs that each worker runs before the measurement. psycopg and PL/pgSQL keep a statement's
/// plan only after five uses.
const WARM_UP_JOBS: u64 = 10;
/// The fewest jobs in a measurement. This many are enough for a median, even across regions.
const JOBS_MIN: u64 = 20;
/// The highest number of workers. Each worker has a connection, and PostgreSQL allows 100
/// connections by default.
const WORKERS_MAX: usize = 64;

const GRANT: Figure = Figure::new("grant's p50", "ms");
const GRANT_ROUND_TRIPS: Figure = Figure::new("grant's round trips", "");

/// Measures the job on `rival`, or on epochd if `rival` is `None`.
pub(super) async fn measure(rival: Option<Rival>, settings: &Settings) -> Result<Findings> {
    let counts = settings.clients_or(&[1, 16]);
    ensure!(
        counts.iter().all(|workers| *workers <= WORKERS_MAX),
        "a job runs with at most {WORKERS_MAX} workers: lower --clients"
    );
    let mut servers = Servers::start(rival, settings).await?;
    let mut findings = Findings::default();
    let others = settings.packages.languages().map(Some);
    for language in std::iter::once(None).chain(others) {
        for &workers in &counts {
            let name = language.map_or("Rust", Language::name);
            let label = format!("{name}, {}", counted(workers, "worker"));
            for &form in forms(rival, language) {
                let case = Case {
                    language,
                    workers,
                    form,
                    name: form.case(&label),
                };
                let figures = measure_case(&mut servers, &case, settings).await;
                let figures = figures.with_context(|| case.name.clone())?;
                // The report compares equal cases, and a rival's one job is the peer of every form.
                let peers: &[_] = match rival {
                    Some(_) => &JobForm::ALL,
                    None => &[form],
                };
                for peer in peers {
                    findings.add(&peer.case(&label), figures.iter().copied());
                }
            }
        }
    }
    Ok(findings)
}

/// The forms of the job that run in `language`, or in Rust if that is `None`.
fn forms(rival: Option<Rival>, language: Option<Language>) -> &'static [JobForm] {
    match (rival, language) {
        (Some(_), _) => &[JobForm::Transaction],
        (None, None) => &[JobForm::Transaction, JobForm::TokenColumn],
        (None, Some(_)) => &JobForm::ALL,
    }
}

async fn measure_case(
    servers: &mut Servers,
    case: &Case,
    settings: &Settings,
) -> Result<Vec<(Figure, f64)>> {
    let mut gauges = match &servers.grantor {
        Grantor::Epochd(cluster) => cluster.gauges()?,
        Grantor::Etcd(cluster) => cluster.gauges()?,
        Grantor::LeaseTable => Gauges::default(),
    };
    gauges.databases = servers.database.pids()?;
    let mut load = Load::new()?;
    let tally = Tally::new(load.meter());
    match case.language {
        None => rust::start(servers, case, &tally, &mut load).await?,
        Some(language) => {
            let worker = start_worker(servers, language, case, settings)?;
            gauges.generator = Some(worker.pid()?);
            load.spawn(tally.clone().follow(worker));
        }
    }
    let duration = settings.duration.unwrap_or(WINDOW);
    // Wait for the first job to finish, so that the interpreter's start-up is not part of the
    // warm-up.
    load.window(&gauges, Duration::ZERO).await?;
    let warm_up_jobs = WARM_UP_JOBS * case.workers as u64;
    load.window_of(&gauges, duration / 3, warm_up_jobs).await?;
    let window = load.window_of(&gauges, duration, JOBS_MIN).await?;
    match &mut servers.grantor {
        Grantor::Epochd(cluster) => cluster.finish(load).await?,
        Grantor::Etcd(cluster) => cluster.finish(load).await?,
        Grantor::LeaseTable => load.finish().await?,
    }
    servers.database.check_synchronous().await?;
    let jobs = tally.jobs();
    let rows = servers.database.rows_with(&case.name).await?;
    ensure!(rows == jobs, "{jobs} jobs have written {rows} rows");

    let mut figures: Vec<_> = window.figures().collect();
    figures.push((GRANT, window.grant_p50_ms));
    if let Some(round_trip) = settings.round_trip {
        let round_trips = window.grant_p50_ms / 1e3 / round_trip.as_secs_f64();
        figures.push((GRANT_ROUND_TRIPS, round_trips));
    }
    Ok(figures)
}

fn start_worker(
    servers: &Servers,
    language: Language,
    case: &Case,
    settings: &Settings,
) -> Result<Worker> {
    let mut variables = servers.database.variables(WRITER);
    let (task, etcd) = match &servers.grantor {
        Grantor::Epochd(cluster) => {
            variables.push(cluster.endpoints_variable()?);
            let task = match case.form {
                JobForm::Transaction => "transaction",
                JobForm::Statement => "statement",
                JobForm::TokenColumn => "token-column",
            };
            (task, None)
        }
        Grantor::Etcd(cluster) => ("etcd", Some(cluster.nodes.address(cluster.leader)?)),
        Grantor::LeaseTable => ("lease-table", None),
    };
    let plan = json!({
        "task": task, "workers": case.workers, "body": case.name, "sql": SQL,
        "etcd": etcd, "ttl_s": TTL.as_secs(), "renew_s": RENEW_EVERY.as_secs(),
    });
    let packages = &settings.packages;
    packages.start(language, &settings.data_dir, &plan, &variables)
}
