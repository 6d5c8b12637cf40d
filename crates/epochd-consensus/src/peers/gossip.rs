//! Builds and records the `Introduction` that every ping and its answer carry. An introduction has the
//! handshake for rollback detection, disk positions, state hashes and the formats that the sender can
//! read.
//!
//! Invariant: an introduction is parsed whole before any of it is recorded, and only the handshake
//! counts until the sender's process is verified. Otherwise a node on a rolled-back or copied disk
//! could spread positions and hashes that make healthy nodes look lost or diverged.
//!
//! On the wire, `heard_process` and `heard_mark` are the handshake's echo, `reached` has the disk
//! positions, and `tending` means that the node is saving a state.

use std::sync::Arc;

use bytes::Bytes;
use epoch_core::NodeId;
use epoch_proto::raft::{FormatRange, IndexHash, Introduction, Reached};
use epochd_machine::{Format, Readable, StateHash};
use tokio::sync::watch;

use crate::Host;
use crate::peers::reports::Reports;
use crate::protocol::rollback::Handshake;
use crate::shared_protocol::SharedProtocol;
use crate::state::hashes::{HASHES_PER_PING_MAX, StateHashes};
use crate::types::{DiskPosition, ProcessId};
use crate::wire::{WireError, decode, encode};

/// The most disk positions that are read from one message: as many as a cluster can have members.
const POSITIONS_MAX: usize = epoch_core::BUNDLE_NODES_MAX;

/// Builds this node's introductions, and records those of its peers.
#[derive(Debug, Clone)]
pub(crate) struct Gossip {
    pub(crate) protocol: SharedProtocol,
    pub(crate) reports: Reports,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) hashes: StateHashes,
    /// This node's vote and last log id on disk.
    pub(crate) position: watch::Receiver<DiskPosition>,
}

/// Why an introduction is malformed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IntroductionError {
    #[error("a position does not decode")]
    DiskPosition(#[from] WireError),
    #[error("a state hash is not 16 bytes long")]
    Hash,
    #[error("the range of readable formats is missing or invalid")]
    Formats,
}

impl Gossip {
    /// Builds this process's introduction to `peer`.
    pub(crate) fn introduction_for(&self, peer: NodeId) -> Result<Introduction, IntroductionError> {
        let message = self.protocol.now().rollback.next_handshake(peer);
        let (echoed_process, echoed_mark) = message.echoed.unwrap_or((ProcessId(0), 0));
        let hashes = self.hashes.latest().into_iter();
        let readable = epochd_store::readable();
        let saving = self.reports.lock().saving;
        let is_caught_up = self.protocol.now().is_caught_up();
        Ok(Introduction {
            start: encode(&message.start)?,
            mark: message.mark,
            heard_process: echoed_process.0,
            heard_mark: echoed_mark,
            tending: saving,
            caught_up: Some(is_caught_up),
            hashes: hashes
                .map(|(index, hash)| IndexHash {
                    index,
                    hash: Bytes::copy_from_slice(&hash.to_bytes()),
                })
                .collect(),
            formats: Some(FormatRange {
                lowest: readable.lowest.0.into(),
                highest: readable.highest.0.into(),
            }),
            reached: self.positions()?,
        })
    }

    /// The disk positions of this node and the other voters.
    fn positions(&self) -> Result<Vec<Reached>, IntroductionError> {
        let position = self.position.borrow().irrevocable();
        let protocol = self.protocol.now();
        let detector = &protocol.rollback;
        let others = detector.positions_of(&protocol.voters);
        let all = std::iter::once((detector.me(), detector.process(), position)).chain(others);
        all.map(|(node, process, position)| {
            Ok(Reached {
                node,
                process: process.0,
                position: encode(&position)?,
            })
        })
        .collect()
    }

    /// Records the introduction of a process of `peer`. A malformed introduction is rejected whole.
    /// Stops this process if the hashes show that its state has diverged.
    pub(crate) fn record(
        &self,
        peer: NodeId,
        process: ProcessId,
        message: &Introduction,
    ) -> Result<(), IntroductionError> {
        let handshake = Handshake {
            start: decode(&message.start)?,
            mark: message.mark,
            echoed: Some((ProcessId(message.heard_process), message.heard_mark)),
        };
        let hashes = message
            .hashes
            .iter()
            .take(HASHES_PER_PING_MAX)
            .map(|reported| {
                let bytes = <[u8; 16]>::try_from(reported.hash.as_ref());
                let bytes = bytes.map_err(|_length| IntroductionError::Hash)?;
                Ok((reported.index, StateHash::from_bytes(bytes)))
            });
        let hashes = hashes.collect::<Result<Vec<_>, IntroductionError>>()?;
        let readable = readable(message.formats.as_ref()).ok_or(IntroductionError::Formats)?;
        let reached = message.reached.iter().take(POSITIONS_MAX).map(|reached| {
            let position = decode(&reached.position)?;
            Ok((reached.node, ProcessId(reached.process), position))
        });
        let reached = reached.collect::<Result<Vec<_>, IntroductionError>>()?;
        let mut protocol = self.protocol.now();
        let detector = &mut protocol.rollback;
        detector.on_handshake(peer, process, handshake);
        if detector.admit(peer, process).is_err() {
            return Ok(());
        }
        for (node, process, position) in reached {
            detector.record_gossip(node, process, position);
        }
        let voters = protocol.voters.clone();
        drop(protocol);
        self.reports
            .lock()
            .record_introduction(peer, process, message, readable);
        if let Some(divergence) = self.hashes.record_peer(peer, &hashes, &voters) {
            self.host.stop(&divergence.to_string());
        }
        Ok(())
    }
}

fn readable(formats: Option<&FormatRange>) -> Option<Readable> {
    let formats = formats?;
    let format = |number| u8::try_from(number).ok().map(Format);
    Some(Readable {
        lowest: format(formats.lowest)?,
        highest: format(formats.highest)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{TestHost, new_protocol};
    use crate::types::LeaderId;

    fn of(node: NodeId) -> Gossip {
        let start = DiskPosition {
            vote: Some(LeaderId::new(3, node)),
            last: None,
        };
        Gossip {
            protocol: new_protocol(node, start),
            reports: Reports::default(),
            host: Arc::new(TestHost),
            hashes: StateHashes::new(node),
            position: watch::channel(start).1,
        }
    }

    fn sender(gossip: &Gossip) -> (NodeId, ProcessId) {
        let detector = &gossip.protocol.now().rollback;
        (detector.me(), detector.process())
    }

    fn send(from: &Gossip, to: &Gossip) {
        let message = from.introduction_for(sender(to).0).unwrap();
        let (node, process) = sender(from);
        to.record(node, process, &message).unwrap();
    }

    #[test]
    fn only_the_reports_of_a_verified_peer_are_recorded() {
        let one = of(1);
        let other = of(2);
        other.reports.lock().saving = true;
        other.hashes.applied(0, || StateHash::from_bytes([7; 16]));
        send(&other, &one);
        assert!(
            !one.reports.lock().a_peer_is_saving(),
            "it is not verified yet"
        );
        send(&one, &other);
        send(&other, &one);
        assert!(one.reports.lock().a_peer_is_saving());
        assert_eq!(
            one.reports.lock().readable_by(2),
            Some(epochd_store::readable())
        );
        assert_eq!(one.reports.lock().readable_by(3), None);
        one.hashes.applied(0, || StateHash::from_bytes([8; 16]));
        let outvoted = one.hashes.record_peer(2, &[], &[2].into()).unwrap();
        assert!(outvoted.to_string().contains(&"07".repeat(16)));
    }

    #[test]
    fn a_disk_position_spreads_directly_and_through_other_peers() {
        let one = of(1);
        let two = of(2);
        let three = of(3);
        let start = two.position.borrow().irrevocable();
        for (one, other) in [(&one, &two), (&one, &three), (&two, &three)] {
            for _ping in 0..2 {
                send(one, other);
                send(other, one);
            }
        }
        let known = |by: &Gossip, of| {
            let reached = by.protocol.now().rollback.positions_of(&[1, 2, 3].into());
            reached.iter().find(|known| known.0 == of).unwrap().2
        };
        assert_eq!(known(&three, 2), start);
        let later = DiskPosition {
            vote: Some(LeaderId::new(4, 2)),
            last: None,
        };
        let two_now = Gossip {
            position: watch::channel(later).1,
            ..two
        };
        send(&two_now, &one);
        assert_eq!(known(&one, 2), later);
        send(&one, &three);
        assert_eq!(known(&three, 2), later);
    }

    #[test]
    fn a_malformed_introduction_is_rejected_whole() {
        let one = of(1);
        let other = of(2);
        let whole = other.introduction_for(1).unwrap();
        let process = sender(&other).1;
        let damages: [fn(&mut Introduction); 5] = [
            |message| message.start = [message.start.as_ref(), &[0]].concat().into(),
            |message| message.start = message.start.slice(1..),
            |message| message.hashes.push(IndexHash::default()),
            |message| message.formats = None,
            |message| message.reached[0].position = message.start.slice(1..),
        ];
        for damage in damages {
            let mut bad = whole.clone();
            damage(&mut bad);
            assert!(one.record(2, process, &bad).is_err(), "{bad:?}");
        }
        let message = one.protocol.now().rollback.next_handshake(2);
        assert_eq!(message.echoed, None, "nothing of them was taken");
        one.record(2, process, &whole).unwrap();
    }
}
