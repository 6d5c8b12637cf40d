//! This file generates a scenario from a seed.
//!
//! Each seed draws a few kinds of faults, and uses only those kinds. An even mix of all kinds would
//! almost never produce the same two or three faults in a row.

use std::ops::Range;

use epoch_core::NodeId;
use epochd_store::DiskFault;
use fastrand::Rng;

use crate::Millis;
use crate::scenario::{Fault, FaultKind, Moment, NEVER, Pace, Scenario, Target};
use crate::steps::STEP_WORKERS;

/// Temporary faults begin and end between these times.
const FAULTS: Range<Millis> = 2_000..10_000;
/// A run must last this long to see the cluster end the grants that nobody has claimed.
const UNCLAIMED_END_BY: Millis = 22_000;
const ROUND_TRIPS: &[Millis] = &[0, 0, 0, 0, 2, 2, 20, 80, 150, 250];
const FLUSHES: &[Millis] = &[0, 0, 2, 2, 2, 10, 10, 100, 400, 1_200];
/// A flush jitter that is as long as several round trips.
const LONG_JITTER: Millis = 300;

impl Scenario {
    pub(crate) fn draw(seed: u64) -> Self {
        let random = &mut Rng::with_seed(seed);
        let mut scenario = Self {
            seed,
            nodes: pick(random, &[3, 3, 3, 5]),
            flush_jitter: pick(random, &[0, 0, 10, 40, LONG_JITTER]),
            workers: random.u64(1..=3),
            tenants: pick(random, &[0, 2, 3, 4]),
            is_probed: true,
            slack: pick(random, &[4, 16, 16, 16]),
            ..Self::steady(pace(random), FAULTS.end)
        };
        scenario.has_hoarder = scenario.tenants == 0 && random.u8(0..3) == 0;
        scenario.faults = passing_faults(random, &scenario);
        if random.u8(0..4) == 0 {
            begin_with_elections(random, &mut scenario);
        }
        add_rare_fault(random, &mut scenario);
        let of_3 = if scenario.changes_members() { 2 } else { 1 };
        if random.u8(0..3) < of_3 && !scenario.has_rollback() {
            add_lasting_faults(random, &mut scenario);
        }
        // With a shorter TTL, a session could not even be opened and used.
        let ttl = pick(random, &[2_000, 4_000, 10_000]).max(scenario.commit_time() * 8);
        let work = &mut scenario.work;
        work.ttl = ttl;
        work.hold = pick(random, &[100, 300, 600]);
        work.scopes = random.u64(1..=4);
        work.reads = pick(random, &[0, 0, 4]);
        match random.u8(0..12) {
            0 | 1 if scenario.commit_time() < 50 => add_laggard(random, &mut scenario),
            2 if scenario.tenants > 0 => scenario.ends = UNCLAIMED_END_BY,
            _ => {}
        }
        scenario.has_jobs = random.bool();
        scenario.work.writes = pick(random, &[0, 0, 0, 2, 2, 2, 2, 50]);
        scenario.has_copies = random.bool();
        if random.bool() {
            add_steps(random, &mut scenario);
        }
        if random.u8(0..3) > 0 {
            add_sets(random, &mut scenario);
        }
        scenario
    }
}

fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(0..choices.len())]
}

fn pace(random: &mut Rng) -> Pace {
    Pace {
        round_trip: pick(random, ROUND_TRIPS),
        jitter: pick(random, &[0, 1, 10]),
        flush: pick(random, FLUSHES),
    }
}

fn node(random: &mut Rng, nodes: NodeId) -> Target {
    match random.bool() {
        true => Target::Leader,
        false => Target::Node(random.u64(1..=nodes)),
    }
}

/// Picks a node to remove, or a node to break during a removal. It mostly picks a follower, as
/// happens in real clusters. [`node`] is not used, because it would mostly pick the leader for both
/// roles, so that the broken node would also be the removed one.
fn member(random: &mut Rng) -> Target {
    match random.u8(0..5) {
        0 => Target::Leader,
        _ => Target::Follower,
    }
}

fn during(random: &mut Rng) -> Range<Millis> {
    let longest = pick(random, &[100, 1_000, 3_000, 3_000, 6_000]);
    let lasts = random.u64(1..longest);
    let at = random.u64(FAULTS.start..FAULTS.end - lasts);
    at..at + lasts
}

/// Draws a fault that affects one machine. It is of a kind that can be either temporary or lasting.
fn machine_fault(random: &mut Rng, nodes: NodeId) -> FaultKind {
    let kinds = [
        FaultKind::Kill,
        FaultKind::PowerCut,
        FaultKind::Pause,
        FaultKind::Isolate,
        FaultKind::Cut(random.u64(1..=nodes)),
        FaultKind::Mute,
        FaultKind::NoNewConnections {
            is_silent: random.bool(),
        },
        FaultKind::LosesLargeWrites(pick(random, &[8_000, 60_000])),
        FaultKind::SlowDisk(pick(random, &[100, 1_000, 5_000])),
        FaultKind::HungDisk,
        FaultKind::FailingDisk(pick(random, &[DiskFault::Full, DiskFault::Broken])),
    ];
    pick(random, &kinds)
}

fn passing_kind(random: &mut Rng, nodes: NodeId) -> FaultKind {
    match random.u8(0..18) {
        0 => FaultKind::PowerCut,
        1 => FaultKind::ResetConnection,
        2 => FaultKind::StallConnection,
        3 => FaultKind::Stall(pick(random, &[100, 3_000])),
        4 => FaultKind::TransferLeader,
        _ => machine_fault(random, nodes),
    }
}

fn passing_faults(random: &mut Rng, scenario: &Scenario) -> Vec<Fault> {
    use Moment::{Elected, Installing, Overtaken, Sent};
    let nodes = scenario.nodes;
    let kinds: Vec<_> = (0..random.u8(1..=5))
        .map(|_| passing_kind(random, nodes))
        .collect();
    let moments = [(); 2].map(|()| {
        pick(
            random,
            &[Elected, Elected, Elected, Sent, Overtaken, Installing],
        )
    });
    let aimed_of_4 = random.u8(0..=4);
    let count = pick(random, &[2, 5, 8, 16]);
    let fault = |_| {
        let kind = pick(random, &kinds);
        let during = during(random);
        if random.u8(0..4) < aimed_of_4 {
            // The fault starts waiting for its trigger early, so that the election that follows one
            // fault can trigger the next fault.
            let at = pick(random, &[0, FAULTS.start, during.start]);
            return kind.of(
                Target::At(pick(random, &moments)),
                at..at + during.end - during.start,
            );
        }
        match random.u8(0..12) {
            0 => FaultKind::Pace(pace(random)).of(Target::All, during),
            1 => {
                let worker = Target::Worker(random.u64(0..scenario.workers + scenario.tenants));
                pick(random, &[FaultKind::Pause, FaultKind::Isolate]).of(worker, during)
            }
            2 | 3 => kind.of(Target::All, during),
            _ => kind.of(node(random, nodes), during),
        }
    };
    (0..count).map(fault).collect()
}

/// The leader fails, and so do its first successors, each as soon as it is elected.
fn begin_with_elections(random: &mut Rng, scenario: &mut Scenario) {
    use FaultKind::{Isolate, Kill, Mute, Pause, PowerCut};
    let at = random.u64(FAULTS.start..FAULTS.start * 2);
    let successors = vec![Target::At(Moment::Elected); random.usize(1..=3)];
    let kind = pick(
        random,
        &[Isolate, Isolate, Mute, Mute, Kill, PowerCut, Pause],
    );
    scenario.flush_jitter = pick(random, &[scenario.flush_jitter, LONG_JITTER]);
    let fail = |target| kind.of(target, at..at + random.u64(700..3_000));
    let faults: Vec<_> = [Target::Leader]
        .into_iter()
        .chain(successors)
        .map(fail)
        .collect();
    scenario.faults.splice(..0, faults);
}

/// Sometimes adds rare faults of one kind. It never mixes kinds, because the promises cover each
/// kind alone, but not a combination.
fn add_rare_fault(random: &mut Rng, scenario: &mut Scenario) {
    let nodes = scenario.nodes;
    let faults = &mut scenario.faults;
    match random.u8(0..12) {
        0 | 1 => {
            // Run no tenants, because the model that checks their calls cannot follow a log that is
            // rolled back.
            scenario.may_contradict = true;
            scenario.tenants = 0;
            for _ in 0..random.u8(1..=3) {
                let one = node(random, nodes);
                let target = pick(random, &[one, one, one, Target::All]);
                faults.push(FaultKind::Rollback.of(target, during(random)));
            }
        }
        2..=4 => {
            let change = pick(
                random,
                &[FaultKind::Replace, FaultKind::Remove, FaultKind::Remove],
            );
            faults.push(change.of(member(random), during(random)));
            if random.bool() {
                let kind = passing_kind(random, nodes);
                faults.push(kind.of(Target::At(Moment::Joint), 0..random.u64(1..3_000)));
            }
        }
        5 => {
            let jump = FaultKind::ClockJump(pick(random, &[-7_200_000, -700, 700, 7_200_000]));
            faults.push(jump.of(node(random, nodes), during(random)));
        }
        6 if scenario.tenants > 0 => {
            let at = random.u64(FAULTS.start + 2_000..FAULTS.end - 3_000);
            faults.push(FaultKind::Restore.of(Target::Node(1), at..at + random.u64(1..1_000)));
        }
        7 => faults.push(FaultKind::Move.of(Target::All, during(random))),
        8 => {
            for port in 7611..=random.u16(7611..=7613) {
                let target = Target::Node(random.u64(1..=nodes));
                let during = during(random);
                faults.push(FaultKind::Kill.of(target, during.end - 1..during.end));
                faults.push(FaultKind::Update(port).of(target, during));
            }
        }
        _ => {}
    }
}

/// Keeps a node away until the other nodes have purged the entries that it lacks. The node then
/// fails again while it installs a snapshot.
fn add_laggard(random: &mut Rng, scenario: &mut Scenario) {
    scenario.workers = 3;
    scenario.work.hold = 40;
    let away = pick(random, &[FaultKind::Kill, FaultKind::Isolate]);
    let laggard = Target::Node(random.u64(1..=scenario.nodes));
    let kinds = [
        FaultKind::Kill,
        FaultKind::PowerCut,
        passing_kind(random, scenario.nodes),
    ];
    scenario.faults.extend([
        away.of(laggard, 1_500..random.u64(7_000..8_500)),
        pick(random, &kinds).of(Target::At(Moment::Installing), 0..random.u64(1..1_000)),
    ]);
}

/// Adds grants that span steps, and pauses or cuts off some of their processes.
fn add_steps(random: &mut Rng, scenario: &mut Scenario) {
    scenario.has_steps = true;
    for _ in 0..random.u8(0..=2) {
        let worker = Target::StepWorker(random.u64(0..=STEP_WORKERS));
        let kind = pick(random, &[FaultKind::Pause, FaultKind::Isolate]);
        scenario.faults.push(kind.of(worker, during(random)));
    }
}

/// Makes the workers acquire from overlapping sets, in more sessions than there are scopes.
fn add_sets(random: &mut Rng, scenario: &mut Scenario) {
    let work = &mut scenario.work;
    work.has_sets = true;
    work.scopes = work.scopes.max(3);
    work.sessions = (work.scopes + random.u64(1..=3)).div_ceil(scenario.workers);
    // All scopes are now busy. Hold each for longer, so that a run makes about as many grants.
    work.hold *= if work.hold < 300 { 3 } else { 2 };
    // Often pause a worker past its TTL, so that its waits end and its lock delays begin.
    let ttl = (scenario.commit_time() * 8).max(2_000);
    if random.bool() && ttl <= 4_000 {
        scenario.work.ttl = ttl;
        let worker = Target::Worker(random.u64(0..scenario.workers));
        let lasts = ttl + random.u64(0..1_500);
        let at = random.u64(FAULTS.start..FAULTS.end - lasts);
        let pause = FaultKind::Pause.of(worker, at..at + lasts);
        scenario.faults.push(pause);
    }
}

/// Adds faults that never end, mostly on a minority of the nodes. If all nodes have such a fault,
/// the only requirement is that they report their status correctly.
fn add_lasting_faults(random: &mut Rng, scenario: &mut Scenario) {
    for _ in 0..random.u64(1..=scenario.nodes / 2) {
        let mut kind = machine_fault(random, scenario.nodes);
        let mut at = during(random).start;
        // Usually begin this fault before a change of members. An operator mostly changes the
        // members because some node is broken, and may blame the wrong one.
        if let Some(change) = scenario.change_of_members()
            && random.u8(0..4) > 0
        {
            kind = pick(random, &[kind, kind, FaultKind::HungDisk]);
            at = at.min(change.at - 1);
        }
        let target = match random.u8(0..10) {
            0 => Target::All,
            _ if scenario.changes_members() => member(random),
            _ => node(random, scenario.nodes),
        };
        scenario.faults.push(kind.of(target, at..NEVER));
    }
}
