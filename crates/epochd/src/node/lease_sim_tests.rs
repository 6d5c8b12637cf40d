//! Runs the real client against the real leases over a faulty network, in simulated time.
//!
//! The client must signal a session's loss within a TTL of sending the last acknowledged keepalive,
//! and before the cluster grants its scope to another. No session may be lost while keepalives get
//! through. A dead client's scope must be freed in time, however often leaders change.
//!
//! Client, gRPC, leases and state machine are real. The network, elections, the log's quorum and
//! all clocks are simulated. `EPOCH_SEED` and `EPOCH_RUNS` choose the runs.

mod cluster;
mod elections;
mod faults;
mod history;
mod notes;
mod service;
mod sessions;
mod world;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_client::{Client, Clock, Connector, OpenOptions, Options};
use epoch_lab::seeds;
use epoch_proto::v1::session_service_server::SessionServiceServer;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use faults::{FaultPlan, RunFaults};
use history::LeaseHistory;
use service::{SimService, address};
use world::{LeaseWorld, SimHandle};

/// How long a run lasts, in simulated time.
const RUN_MS: u64 = 25_000;
/// Runs with random seeds by default, and runs with fixed ones. `scripts/soak` does many more.
const RUNS: u64 = 150;

/// A bug that the runs must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlantedLeaseBug {
    None,
    /// The leader counts from before a keepalive arrived.
    ServerCountsEarly,
    /// A new leader does not give the full TTL.
    HastyLeader,
    /// A new leader does not ask when sessions were last renewed.
    ForgetfulLeader,
    /// A leader acknowledges renewals without replicating them.
    Unnoted,
    /// A leader acknowledges without asking others whether it still leads.
    StaleLeader,
    /// The client's clock is slow.
    SlowClock,
    /// The client's clock stands still while the machine is suspended.
    StoppingClock,
}

/// What the runs have exercised, to prove that they test something.
#[derive(Debug, Default)]
struct FaultCoverage {
    sessions: u32,
    elections: u32,
    regranted: u32,
    /// Scopes regranted while the client was paused. Asked, it would have reported the loss.
    while_paused: u32,
    /// For each scenario: the runs, and those with a loss.
    runs: BTreeMap<FaultPlan, (u32, u32)>,
}

/// One run, fully determined by its seed.
fn run_history(seed: u64, plant: PlantedLeaseBug) -> (FaultPlan, LeaseHistory) {
    // The client's retry jitter comes from this generator.
    fastrand::seed(seed);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let mut random = StdRng::seed_from_u64(seed);
    let faults = RunFaults::draw(&mut random);
    let kind = faults.kind;
    (kind, runtime.block_on(simulate(random, faults, plant)))
}

fn run(seed: u64, plant: PlantedLeaseBug, coverage: &mut FaultCoverage) -> Result<(), String> {
    let (kind, history) = run_history(seed, plant);
    let losses = history.check(kind)?;
    coverage.sessions += history.held();
    coverage.elections += history.elections;
    coverage.regranted += history.regranted;
    coverage.while_paused += history.unable;
    let (runs, lossy) = coverage.runs.entry(kind).or_default();
    *runs += 1;
    *lossy += u32::from(losses > 0);
    Ok(())
}

async fn simulate(mut random: StdRng, faults: RunFaults, plant: PlantedLeaseBug) -> LeaseHistory {
    let nodes = faults.nodes;
    let sessions: Vec<_> = (0..faults.sessions(&mut random))
        .map(|number| {
            let begin_ms = faults.begin_ms() + number * random.random_range(0..2_000);
            (begin_ms, faults.session(&mut random))
        })
        .collect();
    let world = LeaseWorld::new(random, faults, plant);
    let shared = Arc::new(SimHandle::new(world));
    let mut listeners = Vec::new();
    for node in 0..nodes {
        let (sender, connections) = mpsc::unbounded_channel();
        listeners.push(sender);
        let shared = Arc::clone(&shared);
        let service = SessionServiceServer::new(SimService { shared, node });
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(UnboundedReceiverStream::new(connections)));
    }
    tokio::spawn(Arc::clone(&shared).drive());
    let client = client(&shared, listeners, plant);
    for (begin_ms, (options, works_until_ms)) in sessions {
        let hold = hold(client.clone(), Arc::clone(&shared), options, works_until_ms);
        let begin = shared.time.at(begin_ms);
        tokio::spawn(async move {
            tokio::time::sleep_until(begin).await;
            hold.await;
        });
    }
    shared.ended().await;
    shared.with(|world| std::mem::take(&mut world.history))
}

type SimListener = mpsc::UnboundedSender<std::io::Result<tokio::io::DuplexStream>>;

fn client(shared: &Arc<SimHandle>, listeners: Vec<SimListener>, plant: PlantedLeaseBug) -> Client {
    let nodes = listeners.len();
    let connector = Connector::new(move |uri| {
        let host = uri.host().and_then(|host| host.strip_prefix("node-"));
        let node: usize = host.and_then(|number| number.parse().ok()).unwrap();
        let (near, far) = tokio::io::duplex(1 << 20);
        let connected = listeners[node].send(Ok(far));
        async move {
            connected.map_err(std::io::Error::other)?;
            Ok(near)
        }
    });
    let time = Arc::clone(&shared.time);
    let clock = Clock::given(move || match plant {
        PlantedLeaseBug::SlowClock => time.now_ms() * 9 / 10,
        PlantedLeaseBug::StoppingClock => time.awake_ms(),
        _ => time.now_ms(),
    });
    let options = Options {
        clock,
        connector: Some(connector),
        ..Options::default()
    };
    let endpoints = (0..nodes).map(|node| address(node).parse().unwrap());
    Client::connect(endpoints, options).unwrap()
}

/// Opens a session and holds it until it is lost. Its work makes progress until `works_until_ms`.
async fn hold(client: Client, shared: Arc<SimHandle>, options: OpenOptions, works_until_ms: u64) {
    let asked_ms = shared.time.now_ms();
    let holder = "agent".parse().unwrap();
    // A session that was not opened in time holds nothing.
    let Ok(session) = client.open_session_with(&holder, options).await else {
        return;
    };
    shared.with(|world| world.history.opened(&session, asked_ms));
    let work = async {
        while shared.time.now_ms() < works_until_ms {
            session.progress();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = session.lost() => {}
        () = work => {}
    }
    let now_ms = shared.time.now_ms();
    let loss = session.loss().unwrap();
    shared.with(|world| world.history.lost(session.id(), now_ms, loss));
}

fn check_promises(seeds: impl Iterator<Item = u64>) -> FaultCoverage {
    let mut coverage = FaultCoverage::default();
    for seed in seeds {
        if let Err(why) = run(seed, PlantedLeaseBug::None, &mut coverage) {
            panic!("EPOCH_SEED={seed} EPOCH_RUNS=1: {why}");
        }
    }
    eprintln!("{coverage:?}");
    coverage
}

#[test]
fn a_loss_is_signalled_within_a_ttl_and_before_the_scope_is_regranted() {
    check_promises(seeds("EPOCH_RUNS", RUNS).0);
}

/// The seeds are fixed: so few random ones would miss a rare kind of loss now and then.
#[test]
fn the_runs_exercise_elections_pauses_and_every_kind_of_loss() {
    let (coverage, count) = (check_promises(0..RUNS), u32::try_from(RUNS).unwrap());
    assert!(coverage.sessions > count && coverage.elections > count);
    assert!(coverage.regranted > count / 10 && coverage.while_paused > 0);
    for (kind, (_, lossy)) in &coverage.runs {
        assert_eq!(kind.keeps_all(), *lossy == 0, "{kind:?}");
    }
}

#[test]
fn planted_bugs_are_found() {
    let regranted = "before the loss was signalled";
    for (plant, broken) in [
        (PlantedLeaseBug::ServerCountsEarly, regranted),
        (PlantedLeaseBug::HastyLeader, regranted),
        (PlantedLeaseBug::ForgetfulLeader, "held longer than"),
        (PlantedLeaseBug::Unnoted, "acknowledged, yet expired"),
        (PlantedLeaseBug::StaleLeader, regranted),
        (PlantedLeaseBug::StoppingClock, regranted),
        (PlantedLeaseBug::SlowClock, regranted),
        (PlantedLeaseBug::SlowClock, "not lost by"),
    ] {
        let mut coverage = FaultCoverage::default();
        let found = (0..1_000).find(|seed| {
            let ended = run(*seed, plant, &mut coverage);
            ended.is_err_and(|why| why.contains(broken))
        });
        eprintln!("{plant:?}: {broken}: seed {found:?}");
        assert!(found.is_some(), "{plant:?}: {broken}");
    }
}

#[test]
fn a_run_follows_from_its_seed() {
    for seed in 0..10 {
        let describe = || run_history(seed, PlantedLeaseBug::None).1.describe();
        assert_eq!(describe(), describe(), "seed {seed}");
    }
}
