//! This file runs random sequences of events (traces) for one peer, and feeds them to one node's
//! detector. The detector must never declare a peer lost that has lost nothing, and must always do so
//! if the peer has lost something.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use epoch_lab::seeds;

/// A third node, whose messages the detector never sees.
const OTHER: NodeId = 3;
const STEPS: usize = 120;

/// A planted bug that the check must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlantedFault {
    None,
    /// A granted vote is remembered together with the log id that came with it.
    LogWithVote,
    /// Handshakes count however old they are.
    LateHandshakes,
    /// Messages count no matter which process sent them.
    AnyProcess,
    /// Acknowledgements are counted without being remembered.
    Forgetful,
    /// A peer reports the end of its log even where the current leader may still truncate it.
    WholePosition,
}

#[derive(Debug, Clone, Default)]
struct ModelDisk {
    vote: Option<LeaderId>,
    log: Vec<LogId>,
}

impl ModelDisk {
    fn position(&self) -> DiskPosition {
        DiskPosition {
            vote: self.vote,
            last: self.log.last().copied(),
        }
    }

    fn keeps(&self, message: &DiskPosition) -> bool {
        message.vote < self.vote
            || message.vote == self.vote && message.last.is_none_or(|last| self.log.contains(&last))
    }

    /// Whether this disk lacks something in `message` that consensus relies on. That is either the
    /// vote, or an entry that was acknowledged to the same leader that created the entry.
    fn breaks(&self, message: &DiskPosition) -> bool {
        let own_entry = message
            .last
            .filter(|last| Some(last.leader_id) == message.vote);
        message.vote > self.vote
            || message.vote == self.vote && own_entry.is_some_and(|last| !self.log.contains(&last))
    }
}

#[derive(Debug, Clone)]
struct ModelAppend {
    number: u64,
    vote: LeaderId,
    prev: Option<LogId>,
    entries: Vec<LogId>,
}

impl ModelAppend {
    fn last(&self) -> Option<LogId> {
        self.entries.last().copied().or(self.prev)
    }
}

#[derive(Debug, Clone)]
enum ToPeer {
    Handshake(ProcessId, Handshake),
    VoteRequest(LeaderId),
    ModelAppend(ModelAppend),
}

#[derive(Debug, Clone)]
enum ToDetector {
    Handshake(Handshake),
    /// A requested or granted vote, together with the last log id. The detector must not count that log
    /// id.
    Voted(LeaderId, Option<LogId>),
    SentAsLeader(LeaderId, Option<LogId>),
    Acknowledged(ModelAppend),
    Conflict(ModelAppend),
    /// The peer's gossiped position.
    Reached(DiskPosition),
}

#[derive(Debug, Default)]
struct TraceCoverage {
    declared_lost: u64,
    spared: u64,
    conflicts: u64,
    restarts: u64,
}

struct PeerTrace<'a> {
    random: StdRng,
    plant: PlantedFault,
    detector: RollbackDetector,
    /// The text of `peers.json` as it was last written, and how many items of `facts` that text covers.
    written: (String, usize),
    peer: RollbackDetector,
    disk: ModelDisk,
    copies: Vec<ModelDisk>,
    /// The log of every leader so far.
    leaders: BTreeMap<LeaderId, Vec<LogId>>,
    peer_leads: Option<LeaderId>,
    detector_leads: Option<LeaderId>,
    /// The append whose answer this node still waits for.
    awaited: Option<u64>,
    appends: u64,
    to_peer: Vec<ToPeer>,
    to_detector: Vec<(ProcessId, ToDetector)>,
    /// What the detector has counted.
    facts: Vec<DiskPosition>,
    coverage: &'a mut TraceCoverage,
}

impl<'a> PeerTrace<'a> {
    fn new(seed: u64, plant: PlantedFault, coverage: &'a mut TraceCoverage) -> Self {
        let detector = empty(ME);
        let file = serde_json::to_string(&detector.remembered).unwrap();
        Self {
            random: StdRng::seed_from_u64(seed),
            plant,
            detector,
            written: (file, 0),
            peer: empty(PEER),
            disk: ModelDisk::default(),
            copies: vec![ModelDisk::default()],
            leaders: BTreeMap::from([(vote(0, 0), vec![LogId::new(vote(0, 0), 0)])]),
            peer_leads: None,
            detector_leads: None,
            awaited: None,
            appends: 0,
            to_peer: Vec::new(),
            to_detector: Vec::new(),
            facts: Vec::new(),
            coverage,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.random_range(0..bound.max(1))
    }

    fn send(&mut self, message: ToDetector) {
        self.to_detector.push((self.peer.process(), message));
    }

    fn step(&mut self) {
        match self.below(100) {
            0..8 => {
                let handshake = self.peer.next_handshake(ME);
                self.send(ToDetector::Handshake(handshake));
                let position = self.disk.position();
                self.send(ToDetector::Reached(match self.plant {
                    PlantedFault::WholePosition => position,
                    _ => position.irrevocable(),
                }));
            }
            8..16 => {
                let message = self.detector.next_handshake(PEER);
                let message = ToPeer::Handshake(self.detector.process(), message);
                self.to_peer.push(message);
            }
            16..21 => self.campaign(),
            21..30 => self.extend(),
            30..44 => self.append(),
            44..48 => self.copies.push(self.disk.clone()),
            48..52 => self.restart_peer(),
            52..54 => self.restart_detector(),
            54..58 => {
                let file = serde_json::to_string(&self.detector.remembered).unwrap();
                self.written = (file, self.facts.len());
            }
            58..60 => {
                let at = self.below(self.to_detector.len());
                (at < self.to_detector.len()).then(|| self.to_detector.remove(at));
            }
            60..80 => self.deliver_to_peer(),
            _ => self.deliver_to_detector(),
        }
    }

    /// One of the three nodes campaigns.
    fn campaign(&mut self) {
        let highest = self.leaders.keys().next_back().copied().unwrap_or_default();
        let term = highest.term.max(self.disk.vote.unwrap_or_default().term) + 1;
        let candidate = [ME, PEER, OTHER][self.below(3)];
        let asked = vote(term, candidate);
        // The candidate's log is a prefix of some leader's log.
        let logs: Vec<_> = self.leaders.values().cloned().collect();
        let mut log = logs[self.below(logs.len())].clone();
        log.truncate(1 + self.below(log.len()));
        match candidate {
            ME => {
                self.detector_leads = Some(asked);
                self.to_peer.push(ToPeer::VoteRequest(asked));
            }
            PEER => {
                self.disk.vote = Some(asked);
                self.peer_leads = None;
                self.send(ToDetector::Voted(asked, self.disk.position().last));
                if self.below(2) == 0 {
                    return;
                }
                self.peer_leads = Some(asked);
                log = self.disk.log.clone();
            }
            _ => {
                if self.below(2) == 0 {
                    self.disk.vote = Some(asked);
                    self.peer_leads = None;
                }
            }
        }
        log.push(LogId::new(asked, log.len() as u64));
        if candidate == PEER {
            self.disk.log = log.clone();
        }
        self.leaders.insert(asked, log);
    }

    fn extend(&mut self) {
        let leaders: Vec<_> = self.leaders.keys().copied().collect();
        let leader = leaders[self.below(leaders.len())];
        let led_by_peer = self.peer_leads == Some(leader);
        if leader.node_id == PEER && !led_by_peer {
            return;
        }
        let log = self.leaders.get_mut(&leader).unwrap();
        log.push(LogId::new(leader, log.len() as u64));
        if led_by_peer {
            self.disk.log = log.clone();
        }
    }

    /// Sends one append: either from this node or the third node to the peer, or from the peer to this
    /// node.
    fn append(&mut self) {
        let sender = [ME, ME, PEER, OTHER][self.below(4)];
        let others = self.leaders.keys().rev();
        let vote = match sender {
            ME => self.detector_leads,
            PEER => self.peer_leads,
            _ => others.copied().find(|leader| leader.node_id == OTHER),
        };
        let Some(vote) = vote else { return };
        let log = self.leaders[&vote].clone();
        let begin = log.len().saturating_sub(self.below(5));
        let end = begin + self.below(log.len() - begin + 1);
        self.appends += 1;
        let append = ModelAppend {
            number: self.appends,
            vote,
            prev: begin.checked_sub(1).map(|prev| log[prev]),
            entries: log[begin..end].to_vec(),
        };
        match sender {
            ME => {
                self.awaited = Some(append.number);
                self.to_peer.push(ToPeer::ModelAppend(append));
            }
            PEER => self.send(ToDetector::SentAsLeader(vote, append.last())),
            _ => {
                self.follow(&append);
            }
        }
    }

    /// The peer handles an append. Returns whether its log matches, or `None` if it has a higher
    /// vote.
    fn follow(&mut self, append: &ModelAppend) -> Option<bool> {
        if Some(append.vote) < self.disk.vote {
            return None;
        }
        if self.disk.vote != Some(append.vote) {
            self.peer_leads = None;
            self.disk.vote = Some(append.vote);
        }
        let log = &mut self.disk.log;
        if let Some(prev) = append.prev {
            let at = usize::try_from(prev.index).unwrap();
            if log.get(at) != Some(&prev) {
                log.truncate(at);
                return Some(false);
            }
        }
        for entry in &append.entries {
            let at = usize::try_from(entry.index).unwrap();
            if log.get(at) != Some(entry) {
                log.truncate(at);
                log.push(*entry);
            }
        }
        Some(true)
    }

    fn restart_peer(&mut self) {
        self.peer = new_detector(PEER, self.disk.position());
        self.peer_leads = None;
        self.coverage.restarts += 1;
    }

    fn restart_detector(&mut self) {
        let file = serde_json::from_str(&self.written.0).unwrap();
        self.detector = empty(ME);
        self.detector.remembered = file;
        self.facts.truncate(self.written.1);
        self.detector_leads = None;
        self.awaited = None;
    }

    fn deliver_to_peer(&mut self) {
        if self.to_peer.is_empty() {
            return;
        }
        let at = self.below(self.to_peer.len());
        match self.to_peer.swap_remove(at) {
            ToPeer::Handshake(process, message) => self.peer.on_handshake(ME, process, message),
            ToPeer::VoteRequest(asked) => {
                if Some(asked) > self.disk.vote {
                    self.peer_leads = None;
                    self.disk.vote = Some(asked);
                    self.send(ToDetector::Voted(asked, self.disk.position().last));
                }
            }
            ToPeer::ModelAppend(append) => match self.follow(&append) {
                Some(true) => self.send(ToDetector::Acknowledged(append)),
                Some(false) => self.send(ToDetector::Conflict(append)),
                None => {}
            },
        }
    }

    fn deliver_to_detector(&mut self) {
        if self.below(4) == 0 {
            self.detector.assume_ended(PEER);
        }
        if self.to_detector.is_empty() {
            return;
        }
        let at = self.below(self.to_detector.len());
        let (mut process, message) = self.to_detector.swap_remove(at);
        let known = self.detector.remembered.peers.get(&PEER).cloned();
        if self.plant == PlantedFault::AnyProcess {
            process = known.and_then(|known| known.process).unwrap_or(process);
        }
        match message {
            ToDetector::Handshake(mut message) => {
                if self.plant == PlantedFault::LateHandshakes {
                    message.echoed = Some((self.detector.process(), self.detector.last_mark));
                }
                self.detector.on_handshake(PEER, process, message);
            }
            ToDetector::Voted(asked, log) => {
                let log = log.filter(|_| self.plant == PlantedFault::LogWithVote);
                self.count(process, asked, log);
            }
            ToDetector::SentAsLeader(leader, last) => self.count(process, leader, last),
            ToDetector::Acknowledged(append) => {
                if self
                    .awaited
                    .take_if(|number| *number == append.number)
                    .is_some()
                {
                    self.count(process, append.vote, append.last());
                }
            }
            ToDetector::Conflict(append) => {
                if self
                    .awaited
                    .take_if(|number| *number == append.number)
                    .is_some()
                {
                    let index = append.prev.map_or(0, |prev| prev.index);
                    let acknowledged = self.detector.acknowledged(PEER, append.vote);
                    let _verdict =
                        self.detector
                            .record_conflict(PEER, process, acknowledged, index);
                    self.coverage.conflicts += 1;
                }
            }
            ToDetector::Reached(position) => {
                self.detector.record_gossip(PEER, process, position);
                let known = self.detector.remembered.peers.get(&PEER).cloned();
                if known.is_some_and(|known| known.position == position) {
                    self.facts.push(position);
                }
            }
        }
    }

    fn count(&mut self, process: ProcessId, leader: LeaderId, last: Option<LogId>) {
        let fact = DiskPosition {
            vote: Some(leader),
            last,
        };
        if self.plant == PlantedFault::Forgetful && last.is_some() {
            if self.detector.admit(PEER, process).is_ok() {
                self.facts.push(fact);
            }
        } else if self.detector.record(PEER, process, leader, last).is_ok() {
            self.facts.push(fact);
        }
    }

    /// Rolls the peer's disk back to an earlier copy, and checks the verdict.
    fn roll_back(&mut self) -> Result<(), String> {
        let at = self.below(self.copies.len());
        self.disk = self.copies[at].clone();
        self.restart_peer();
        // Messages of earlier processes may still arrive, before and after the verdict.
        for _ in 0..self.below(self.to_detector.len()) {
            self.deliver_to_detector();
        }
        self.detector.assume_ended(PEER);
        acquaint(&mut self.peer, &mut self.detector);
        for _ in 0..self.to_detector.len() {
            self.deliver_to_detector();
        }
        let lost = self.detector.is_lost(PEER);
        let breaks = self.facts.iter().any(|message| self.disk.breaks(message));
        let keeps = self.facts.iter().all(|message| self.disk.keeps(message));
        self.coverage.declared_lost += u64::from(lost);
        self.coverage.spared += u64::from(!lost);
        match (lost, breaks, keeps) {
            (false, true, _) => Err("a loss is not found".to_owned()),
            (true, _, true) => Err("a harmless rollback counts as a loss".to_owned()),
            _ => Ok(()),
        }
    }
}

/// Runs one trace that ends in a rollback.
fn run(seed: u64, plant: PlantedFault, coverage: &mut TraceCoverage) -> Result<(), String> {
    let mut world = PeerTrace::new(seed, plant, coverage);
    for step in 0..STEPS {
        world.step();
        if world.detector.is_lost(PEER) {
            return Err(format!("an honest peer is declared lost at step {step}"));
        }
    }
    world.detector.assume_ended(PEER);
    acquaint(&mut world.peer, &mut world.detector);
    admitted(&mut world.detector, &world.peer)
        .map_err(|refusal| format!("at the end: {refusal}"))?;
    world.roll_back()
}

#[test]
fn every_loss_is_detected_and_no_honest_peer_is_declared_lost() {
    let (seeds, count) = seeds("EPOCH_PEER_TRACES", 3_000);
    let mut coverage = TraceCoverage::default();
    for seed in seeds {
        if let Err(why) = run(seed, PlantedFault::None, &mut coverage) {
            panic!("EPOCH_SEED={seed} EPOCH_PEER_TRACES=1: {why}");
        }
    }
    if count >= 1_000 {
        assert!(coverage.declared_lost > count / 10, "{coverage:?}");
        assert!(coverage.spared > count / 10, "{coverage:?}");
        assert!(coverage.conflicts > count / 10, "{coverage:?}");
        assert!(coverage.restarts > count, "{coverage:?}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for plant in [
        PlantedFault::LogWithVote,
        PlantedFault::LateHandshakes,
        PlantedFault::AnyProcess,
        PlantedFault::Forgetful,
        PlantedFault::WholePosition,
    ] {
        let mut coverage = TraceCoverage::default();
        let found = (0..3_000).find(|seed| run(*seed, plant, &mut coverage).is_err());
        assert!(found.is_some(), "{plant:?}");
    }
}
