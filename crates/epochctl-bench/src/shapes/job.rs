//! Measures a whole job, which acquires a new scope, writes one row to PostgreSQL, and releases the
//! scope.
//!
//! Each system's job is written once in each language: in `job/rust.rs`, and in `workers/`.

mod database;
mod rust;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epochctl_drill::launcher::postgres::is_installed;
use serde_json::json;

use self::database::{Database, SQL};
use crate::Settings;
use crate::figure::{Figure, Findings};
use crate::job_form::JobForm;
use crate::load::{Gauges, Load, Meter};
use crate::machine::Device;
use crate::packages::{Language, Worker};
use crate::rival::Rival;
use crate::statistics::counted;
use crate::system::epochd::Epochd;
use crate::system::etcd::Etcd;
use crate::system::{Cluster, System as _};

/// The packages' default TTL. The rivals' leases get the same TTL.
pub(super) const TTL: Duration = Duration::from_secs(10);
/// How often a worker renews its lease in etcd. etcd's own client renews at a third of the TTL.
const RENEW_EVERY: Duration = Duration::from_secs(TTL.as_secs() / 3);
/// The length of one measurement. It is shorter than in other shapes, because a repetition has up
/// to 38 measurements.
const WINDOW: Duration = Duration::from_millis(1_500);
/// The jobs that each worker runs before the measurement. psycopg and PL/pgSQL keep a statement's
/// plan only after five uses.
const WARM_UP_JOBS: u64 = 10;
/// The fewest jobs in a measurement. This many are enough for a median, even across regions.
const JOBS_MIN: u64 = 20;
/// The highest number of workers. Each worker has a connection, and PostgreSQL allows 100
/// connections by default.
const WORKERS_MAX: usize = 64;

/// The system that grants the scopes.
enum Grantor {
    Epochd(Box<Cluster<Epochd>>),
    Etcd(Box<Cluster<Etcd>>),
    /// A lease table in the database that the jobs write to.
    LeaseTable,
}

/// The servers of one repetition.
struct Servers {
    grantor: Grantor,
    database: Database,
    /// The database with the baseline's guard.
    baseline: Option<Database>,
}

/// What one measurement runs.
struct Case {
    /// `None` means Rust.
    language: Option<Language>,
    workers: usize,
    /// The form of epochd's job. A rival has only one job, and ignores this.
    form: JobForm,
    /// The case's name in the report, and the body of each row that its jobs write.
    name: String,
}

/// Measures the job on `rival`, or on epochd if `rival` is `None`.
pub(super) async fn measure(rival: Option<Rival>, settings: &Settings) -> Result<Findings> {
    let mut findings = Findings::default();
    if !is_installed() {
        let remark = "job was left out: PostgreSQL's server programs are not installed";
        findings.remarks.push(remark.to_owned());
        return Ok(findings);
    }
    let (counts, too_many): (Vec<_>, Vec<_>) = settings
        .clients_or(&[1, 16])
        .into_iter()
        .partition(|workers| *workers <= WORKERS_MAX);
    if !too_many.is_empty() {
        let remark = format!("job runs with at most {WORKERS_MAX} workers, so more were left out");
        findings.remarks.push(remark);
    }
    let mut servers = Servers::start(rival, settings).await?;
    let others = settings.packages.languages().map(Some);
    for language in std::iter::once(None).chain(others) {
        for &workers in &counts {
            let name = language.map_or("Rust", Language::name);
            let label = format!("{name}, {}", counted(workers, "worker"));
            for form in servers.forms(language) {
                let case = Case {
                    language,
                    workers,
                    form,
                    name: form.case(&label),
                };
                let figures = servers.measure(&case, settings).await;
                let figures = figures.with_context(|| case.name.clone())?;
                // The report compares equal cases, and etcd's one job is the peer of every form.
                let peers: &[_] = match rival {
                    Some(Rival::Etcd) => &JobForm::ALL,
                    _ => &[form],
                };
                for peer in peers {
                    findings.add(&peer.case(&label), figures.iter().copied());
                }
            }
        }
    }
    Ok(findings)
}

impl Servers {
    async fn start(rival: Option<Rival>, settings: &Settings) -> Result<Self> {
        let database = Database::start(settings, rival == Some(Rival::Postgres));
        let grantor = async {
            Ok(match rival {
                None => Grantor::Epochd(Box::new(Cluster::start(settings).await?)),
                Some(Rival::Etcd) => Grantor::Etcd(Box::new(Cluster::start(settings).await?)),
                Some(Rival::Postgres | Rival::PostgresAlone) => Grantor::LeaseTable,
            })
        };
        let (mut database, grantor) = tokio::try_join!(Box::pin(database), Box::pin(grantor))?;
        let mut baseline = None;
        if let Grantor::Epochd(cluster) = &grantor {
            database.protect(cluster, settings).await?;
            if let Some(folder) = &settings.baseline {
                let other = baseline.insert(Box::pin(Database::start(settings, false)).await?);
                let protected = other.protect_with_baseline(folder, cluster, settings);
                protected.await?;
            }
        }
        Ok(Self {
            grantor,
            database,
            baseline,
        })
    }

    /// The forms of the job that these servers run in `language`, or in Rust if that is `None`.
    fn forms(&self, language: Option<Language>) -> Vec<JobForm> {
        let is_epochd = matches!(self.grantor, Grantor::Epochd(_));
        let runs = |form: &JobForm| match form {
            JobForm::Transaction => true,
            JobForm::TokenColumn => is_epochd,
            JobForm::Statement => is_epochd && language.is_some(),
            JobForm::Baseline => self.baseline.is_some() && language.is_some(),
        };
        JobForm::ALL.into_iter().filter(runs).collect()
    }

    fn database(&mut self, form: JobForm) -> &mut Database {
        let baseline = self.baseline.as_mut().filter(|_| form == JobForm::Baseline);
        baseline.unwrap_or(&mut self.database)
    }

    async fn measure(&mut self, case: &Case, settings: &Settings) -> Result<Vec<(Figure, f64)>> {
        let mut gauges = match &self.grantor {
            Grantor::Epochd(cluster) => cluster.gauges()?,
            Grantor::Etcd(cluster) => cluster.gauges()?,
            Grantor::LeaseTable => Gauges::default(),
        };
        gauges.databases = self.database(case.form).servers.pids()?;
        gauges.device = Device::of(&settings.data);
        let mut load = Load::new()?;
        let tally = Tally {
            meter: load.meter(),
            jobs: Arc::default(),
        };
        match case.language {
            None => rust::start(self, case, &tally, &mut load).await?,
            Some(language) => {
                let worker = self.start_worker(language, case, settings)?;
                gauges.generator = Some(worker.pid()?);
                load.spawn(tally.clone().follow(worker));
            }
        }
        let duration = settings.duration.unwrap_or(WINDOW.min(settings.window()));
        // Wait for the first job to finish, so that the interpreter's start-up is not part of the
        // warm-up.
        load.window(&gauges, Duration::ZERO).await?;
        let warm_up_jobs = WARM_UP_JOBS * case.workers as u64;
        load.window_of(&gauges, duration / 3, warm_up_jobs).await?;
        let window = load.window_of(&gauges, duration, JOBS_MIN).await?;
        match &mut self.grantor {
            Grantor::Epochd(cluster) => cluster.finish(load).await?,
            Grantor::Etcd(cluster) => cluster.finish(load).await?,
            Grantor::LeaseTable => load.finish().await?,
        }
        let database = self.database(case.form);
        database.servers.check_synchronous().await?;
        let jobs = tally.jobs.load(Ordering::Relaxed);
        let rows = database.rows_with(&case.name).await?;
        ensure!(rows == jobs, "{jobs} jobs have written {rows} rows");

        let mut figures: Vec<_> = window.figures().collect();
        figures.push((Figure::GRANT, window.grant_p50_ms));
        if let Some(round_trip) = settings.round_trip {
            let round_trips = window.grant_p50_ms / 1e3 / round_trip.as_secs_f64();
            figures.push((Figure::GRANT_ROUND_TRIPS, round_trips));
        }
        Ok(figures)
    }

    fn start_worker(
        &mut self,
        language: Language,
        case: &Case,
        settings: &Settings,
    ) -> Result<Worker> {
        let mut variables = self.database(case.form).variables(database::WRITER);
        let (task, etcd) = match &self.grantor {
            Grantor::Epochd(cluster) => {
                variables.push(cluster.endpoints_variable()?);
                let task = match case.form {
                    JobForm::Baseline | JobForm::Transaction => "transaction",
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
        let packages = match (&settings.baseline, case.form) {
            (Some(folder), JobForm::Baseline) => &settings.packages.of_baseline(folder),
            _ => &settings.packages,
        };
        packages.start(language, &settings.data, &plan, &variables)
    }
}

/// Counts the jobs that have ended, both inside and outside the measurement.
#[derive(Clone)]
struct Tally {
    meter: Arc<Meter>,
    jobs: Arc<AtomicU64>,
}

impl Tally {
    fn record(&self, until_grant: Duration, until_end: Duration) {
        self.jobs.fetch_add(1, Ordering::Relaxed);
        self.meter.record_grant(until_grant);
        self.meter.record(until_end);
    }

    /// Records a worker program's jobs, and stops the program when the load stops.
    async fn follow(self, mut worker: Worker) -> Result<()> {
        while let Some(line) = worker.next_line().await? {
            let time = |text: &str| text.parse().ok().map(Duration::from_micros);
            let times = line.split_once(' ');
            let times = times.and_then(|(grant, end)| time(grant).zip(time(end)));
            let (grant, end) = times.with_context(|| format!("a worker printed {line:?}"))?;
            self.record(grant, end);
            if !self.meter.is_running() {
                worker.stop();
            }
        }
        Ok(())
    }
}
