//! This file tests the verdicts on peers that were restarted, copied or rolled back.

mod traces;

use super::*;
use crate::storage::peers_file::PEERS_BYTES_MAX;
use crate::test_node::{log_id, new_detector};
use crate::timing::ENDED_AFTER_HANDSHAKES;

const ME: NodeId = 1;
const PEER: NodeId = 2;

fn vote(term: u64, node: NodeId) -> LeaderId {
    LeaderId::new(term, node)
}

/// Returns the detector of a new process that starts on an empty disk.
fn empty(id: NodeId) -> RollbackDetector {
    new_detector(id, DiskPosition::default())
}

/// Returns a disk position that has a vote for node 1 in `term`, and a log that ends with that leader's
/// entry at `index`.
fn at(term: u64, index: u64) -> DiskPosition {
    under(vote(term, ME), index)
}

fn under(leader: LeaderId, index: u64) -> DiskPosition {
    let vote = Some(leader);
    let last = Some(LogId::new(leader, index));
    DiskPosition { vote, last }
}

fn position(term: u64, last: Option<LogId>) -> DiskPosition {
    let vote = Some(vote(term, ME));
    DiskPosition { vote, last }
}

fn greet(from: &mut RollbackDetector, to: &mut RollbackDetector) {
    to.on_handshake(from.me, from.process(), from.next_handshake(to.me));
}

/// Exchanges a ping, its answer and the next ping. That verifies the peer even if only `peer` can
/// connect.
fn acquaint(peer: &mut RollbackDetector, detector: &mut RollbackDetector) {
    greet(peer, detector);
    greet(detector, peer);
    greet(peer, detector);
}

/// Returns two detectors: this node's and a new peer's. This node has already verified the peer's
/// process.
fn acquainted() -> (RollbackDetector, RollbackDetector) {
    let mut detector = empty(ME);
    let mut peer = empty(PEER);
    acquaint(&mut peer, &mut detector);
    (detector, peer)
}

fn admitted(detector: &mut RollbackDetector, peer: &RollbackDetector) -> Result<(), UntrustedPeer> {
    detector.admit(PEER, peer.process())
}

fn acknowledge(
    detector: &mut RollbackDetector,
    peer: &RollbackDetector,
    DiskPosition { vote, last }: DiskPosition,
) {
    let recorded = detector.record(PEER, peer.process(), vote.unwrap(), last);
    recorded.unwrap();
}

/// Restarts the peer with `start` on its disk, and returns the verdict on its new process.
fn restarted(detector: &mut RollbackDetector, start: DiskPosition) -> Result<(), UntrustedPeer> {
    let mut next = new_detector(PEER, start);
    detector.assume_ended(PEER);
    acquaint(&mut next, detector);
    admitted(detector, &next)
}

/// Returns the detector of this node's next process, which reads the same `peers.json`.
fn reopened(detector: &RollbackDetector) -> RollbackDetector {
    let json = serde_json::to_string(&detector.remembered).unwrap();
    let remembered = serde_json::from_str(&json).unwrap();
    let start = DiskPosition::default();
    RollbackDetector::new(ME, ProcessId::draw(), start, remembered)
}

#[test]
fn a_process_counts_only_once_it_has_echoed_a_mark() {
    let mut detector = empty(ME);
    let mut peer = empty(PEER);
    for _ in 0..3 {
        greet(&mut peer, &mut detector);
    }
    let unverified = Err(UntrustedPeer::Unverified(PEER));
    assert_eq!(admitted(&mut detector, &peer), unverified);
    let recorded = detector.record(PEER, peer.process(), vote(1, 2), None);
    assert_eq!(recorded, unverified);
    assert_eq!(detector.remembered.peers[&PEER].position.vote, None);
    acquaint(&mut detector, &mut peer);
    assert_eq!(admitted(&mut detector, &peer), Ok(()));
    assert_eq!(peer.admit(ME, detector.process()), Ok(()));
}

#[test]
fn of_two_running_processes_under_one_id_only_the_first_counts() {
    let (mut detector, mut peer) = acquainted();
    acknowledge(&mut detector, &peer, at(3, 10));
    let mut copy = new_detector(PEER, at(3, 10));
    for _ in 0..ENDED_AFTER_HANDSHAKES {
        acquaint(&mut copy, &mut detector);
        greet(&mut peer, &mut detector);
    }
    assert_eq!(admitted(&mut detector, &peer), Ok(()));
    assert_eq!(
        admitted(&mut detector, &copy),
        Err(UntrustedPeer::Unverified(PEER))
    );
    assert!(detector.duplicates.contains(&PEER), "it was not reported");
    // Once the first process is silent, the copy is verified like any new process.
    detector.assume_ended(PEER);
    acquaint(&mut copy, &mut detector);
    assert_eq!(admitted(&mut detector, &copy), Ok(()));
    assert_eq!(
        admitted(&mut detector, &peer),
        Err(UntrustedPeer::Unverified(PEER))
    );
}

#[test]
fn a_peer_without_its_vote_is_lost_for_good() {
    let (mut detector, peer) = acquainted();
    acknowledge(&mut detector, &peer, position(3, None));
    let start = at(2, 99);
    let lost = Err(UntrustedPeer::Lost(PEER));
    assert_eq!(restarted(&mut detector, start), lost);
    assert_eq!(detector.remembered_of_lost(PEER), Some(position(3, None)));
    detector.changed = false;
    // Restoring the peer's old disk does not help, because what the peer did in between is not
    // known.
    assert_eq!(restarted(&mut detector, at(9, 99)), lost);
    assert_eq!(admitted(&mut detector, &peer), lost);
    assert!(!detector.changed, "the verdict is given once");
}

#[test]
fn a_gossiped_position_binds_a_peer_only_if_it_is_of_the_verified_process() {
    for same in [true, false] {
        let (mut detector, peer) = acquainted();
        let process = if same { peer } else { empty(PEER) }.process();
        detector.record_gossip(PEER, process, under(vote(3, 3), 10));
        assert_eq!(
            restarted(&mut detector, under(vote(3, 3), 9)).is_err(),
            same
        );
    }
}

#[test]
fn a_conflict_from_before_a_peer_had_the_entry_is_no_loss() {
    let (mut detector, peer) = acquainted();
    let gossiped = at(3, 10);
    detector.record_gossip(PEER, peer.process(), gossiped);
    let acknowledged = detector.acknowledged(PEER, vote(3, ME));
    let late = detector.record_conflict(PEER, peer.process(), acknowledged, 10);
    assert_eq!(late, Ok(()));
}

#[test]
fn neither_is_one_that_an_acknowledgement_has_overtaken() {
    let (mut detector, peer) = acquainted();
    acknowledge(&mut detector, &peer, at(3, 9));
    let when_asked = detector.acknowledged(PEER, vote(3, 1));
    acknowledge(&mut detector, &peer, at(3, 10));
    let late = detector.record_conflict(PEER, peer.process(), when_asked, 10);
    assert_eq!((late, detector.is_lost(PEER)), (Ok(()), false));
}

#[test]
fn a_restarted_peer_is_lost_only_if_its_disk_lacks_what_it_had_acknowledged() {
    let voted = position(4, None);
    let cut = position(4, Some(log_id(3, 6)));
    let shorter = position(4, Some(log_id(3, 5)));
    let led = |index| under(vote(3, PEER), index);
    for (acknowledged, start, is_lost) in [
        (&[at(3, 10)][..], at(3, 10), false),
        (&[at(3, 10)], at(3, 12), false),
        (&[at(3, 10)], at(3, 9), true),
        (&[at(3, 0)], position(3, None), true),
        // The peer must also keep the entries that it sent as leader.
        (&[led(10)], led(9), true),
        // A newer leader may truncate the log, whether or not this node knows of that leader.
        (&[at(3, 10), voted], cut, false),
        (&[at(3, 10)], cut, false),
        // Under the newer vote, the log's position is counted afresh, and a late acknowledgement
        // changes nothing.
        (&[at(3, 10), cut, at(3, 11)], cut, false),
        (&[at(3, 10), cut, at(3, 11)], shorter, true),
    ] {
        let (mut detector, peer) = acquainted();
        for position in acknowledged {
            acknowledge(&mut detector, &peer, *position);
        }
        let expected = is_lost.then_some(UntrustedPeer::Lost(PEER));
        assert_eq!(restarted(&mut detector, start).err(), expected, "{start}");
    }
}

#[test]
fn late_messages_of_an_earlier_process_are_ignored() {
    let (mut detector, earlier) = acquainted();
    let start = at(3, 10);
    assert_eq!(restarted(&mut detector, start), Ok(()));
    let late = detector.record(PEER, earlier.process(), vote(3, 1), Some(log_id(3, 11)));
    assert_eq!(late, Err(UntrustedPeer::Unverified(PEER)));
    assert_eq!(restarted(&mut detector, start), Ok(()));
}

#[test]
fn a_late_handshake_of_an_earlier_process_is_ignored() {
    let (mut detector, mut earlier) = acquainted();
    // Take two processes of the peer: the detector has never seen one of them, and has seen the other.
    let mut unanswered = empty(PEER);
    greet(&mut detector, &mut unanswered);
    greet(&mut detector, &mut earlier);
    let late = [&mut earlier, &mut unanswered]
        .map(|process| (process.process(), process.next_handshake(ME)));
    let start = at(3, 10);
    let mut present = new_detector(PEER, start);
    detector.assume_ended(PEER);
    acquaint(&mut present, &mut detector);
    acknowledge(&mut detector, &present, at(3, 11));
    for (process, handshake) in late {
        detector.on_handshake(PEER, process, handshake);
    }
    assert_eq!(admitted(&mut detector, &present), Ok(()));
}

#[test]
fn a_conflict_below_what_was_acknowledged_under_the_same_vote_is_a_loss() {
    let record_conflict = |voted: LeaderId, index: u64| {
        let (mut detector, peer) = acquainted();
        acknowledge(&mut detector, &peer, at(3, 10));
        let acknowledged = detector.acknowledged(PEER, voted);
        let verdict = detector.record_conflict(PEER, peer.process(), acknowledged, index);
        assert_eq!(detector.is_lost(PEER), verdict.is_err());
        verdict
    };
    assert_eq!(
        record_conflict(vote(3, 1), 10),
        Err(UntrustedPeer::Lost(PEER))
    );
    assert_eq!(record_conflict(vote(3, 1), 11), Ok(()));
    // What was acknowledged under an earlier vote may have been truncated since.
    assert_eq!(record_conflict(vote(4, 1), 10), Ok(()));
}

#[test]
fn a_verified_process_stays_verified_across_this_nodes_restart() {
    let (mut detector, mut peer) = acquainted();
    acknowledge(&mut detector, &peer, at(3, 10));
    let mut detector = reopened(&detector);
    assert_eq!(admitted(&mut detector, &peer), Ok(()), "it is known");
    acquaint(&mut peer, &mut detector);
    assert_eq!(admitted(&mut detector, &peer), Ok(()));
    // The peer's next process must still have what the peer acknowledged.
    assert_eq!(
        restarted(&mut detector, at(3, 9)),
        Err(UntrustedPeer::Lost(PEER))
    );
    assert!(reopened(&detector).is_lost(PEER));
}

#[test]
fn a_lost_node_knows_it_and_does_not_forget_it() {
    let mut detector = empty(ME);
    assert_eq!(detector.own_loss(), None);
    detector.mark_self_lost(PEER, &at(3, 10));
    detector.mark_self_lost(3, &DiskPosition::default());
    let why = reopened(&detector).own_loss().unwrap().to_owned();
    let remembered = "vote T3-N1, log up to T3-N1-10";
    for part in ["node 2", remembered, "no vote, no log", "replace it"] {
        assert!(why.contains(part), "{why}");
    }
}

#[test]
fn only_a_change_is_stored() {
    let mut detector = empty(ME);
    assert!(detector.take_changed().is_none(), "nothing to remember yet");
    let mut peer = empty(PEER);
    acquaint(&mut peer, &mut detector);
    assert!(detector.take_verdict() && detector.take_changed().is_some());
    acknowledge(&mut detector, &peer, at(3, u64::MAX));
    assert!(!detector.take_verdict() && detector.take_changed().is_some());
    let stored = reopened(&detector).positions_of(&[PEER].into());
    assert_eq!(stored, [(PEER, peer.process(), at(3, u64::MAX))]);
}

#[test]
fn invented_node_ids_do_not_fill_the_memory() {
    let mut detector = empty(ME);
    for id in 10..10 + 2 * PEERS_MAX as u64 {
        greet(&mut empty(id), &mut detector);
    }
    let peers = detector.remembered.peers.len();
    assert_eq!(peers, PEERS_MAX);
    let json = serde_json::to_vec_pretty(&detector.remembered).unwrap();
    assert!(json.len() < PEERS_BYTES_MAX / 2);
}
