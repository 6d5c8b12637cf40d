//! Renewals and lock delays as peers send them. Times travel as ages, because boot clocks differ.

use std::time::Duration;

use epoch_consensus::{ClusterView, PEER_MESSAGE_BYTES_MAX, Traffic, clock};
use epoch_core::{Epoch, NodeId, Scope};
use epoch_machine::{Leadership, SessionKey};
use epoch_proto::raft::lease_service_client::LeaseServiceClient;
use epoch_proto::raft::{self, DelayLeft, LeaseSource, Renewals, SessionAt};
use tonic::Status;
use tonic::transport::Channel;

use super::renewals::{Filling, NoteSource, RenewalTimes};
use crate::node::Node;

/// For any of these calls, on a new connection. A leader without a majority is silenced sooner.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The other voters, with their addresses.
pub(crate) fn others(node: &Node, view: &ClusterView) -> impl Iterator<Item = (NodeId, String)> {
    let voters = view
        .members
        .iter()
        .filter(|(peer, member)| member.voter && **peer != node.id);
    voters.map(|(peer, member)| (*peer, member.addresses.peer.clone()))
}

pub(crate) fn client(
    node: &Node,
    peer: NodeId,
    address: &str,
) -> Result<LeaseServiceClient<Channel>, Status> {
    let channel = node.consensus.channel(peer, address, Traffic::Calls);
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(LeaseServiceClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
}

pub(crate) fn source_message(source: NoteSource) -> LeaseSource {
    LeaseSource {
        term: source.leadership.term,
        node: source.leadership.node,
        membership: source.membership,
    }
}

pub(crate) fn source_of(message: &LeaseSource) -> NoteSource {
    let (term, node) = (message.term, message.node);
    NoteSource {
        leadership: Leadership { term, node },
        membership: message.membership,
    }
}

pub(crate) fn ago_ms(at: Duration, now: Duration) -> u64 {
    clock::ms(now.saturating_sub(at))
}

/// The boot time `ago_ms` before `now`. A time before this machine's boot becomes the boot: later
/// is the safe side.
pub(crate) fn before(ago_ms: u64, now: Duration) -> Duration {
    now.saturating_sub(Duration::from_millis(ago_ms))
}

pub(crate) fn ages(renewed: &[(SessionKey, Duration)], now: Duration) -> Renewals {
    let mut ages = Renewals::default();
    for (session, at) in renewed {
        ages.indexes.push(session.index);
        ages.offsets.push(session.offset);
        ages.ages_ms.push(ago_ms(*at, now));
    }
    ages
}

pub(crate) fn times(ages: &Renewals, now: Duration) -> RenewalTimes {
    let sessions = ages.indexes.iter().zip(&ages.offsets);
    sessions
        .zip(&ages.ages_ms)
        .map(|((&index, &offset), &ago_ms)| (SessionKey { index, offset }, before(ago_ms, now)))
        .collect()
}

pub(crate) fn session_message(SessionKey { index, offset }: SessionKey) -> SessionAt {
    SessionAt { index, offset }
}

pub(crate) fn session_of(SessionAt { index, offset }: SessionAt) -> SessionKey {
    SessionKey { index, offset }
}

pub(crate) fn filling_message(filling: Filling) -> raft::Filling {
    raft::Filling {
        begun_by: filling.begun_by,
        after: filling.after.map(session_message),
    }
}

pub(crate) fn filling_of(message: raft::Filling) -> Filling {
    Filling {
        begun_by: message.begun_by,
        after: message.after.map(session_of),
    }
}

pub(crate) fn delay_message(
    (scope, epoch, until): (&Scope, Epoch, Duration),
    now: Duration,
) -> DelayLeft {
    DelayLeft {
        scope: scope.to_string(),
        epoch: epoch.get(),
        // Rounded up: never earlier than the true end.
        left_ms: ago_ms(now, until) + 1,
    }
}

/// The scope, lost epoch and end of each delay.
pub(crate) fn delay_ends(delays: &[DelayLeft], now: Duration) -> Vec<(Scope, Epoch, Duration)> {
    let ends = delays.iter().filter_map(|delay| {
        let until = now.saturating_add(Duration::from_millis(delay.left_ms));
        Some((
            delay.scope.parse().ok()?,
            Epoch::new(delay.epoch).ok()?,
            until,
        ))
    });
    ends.collect()
}
