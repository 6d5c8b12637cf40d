//! This file converts renewals and lock delays to and from the messages between peers. It also has
//! the client that sends those messages.
//!
//! **Invariant: rounding and transit only make a renewal, or the end of a lock delay, later.** An
//! earlier time would cut a lease or a delay short. Boot clocks differ between machines, so a
//! renewal travels as its age, rounded down, and a delay as the time left, rounded up. The receiver
//! counts both from the message's arrival.

use std::time::Duration;

use epoch_core::{Epoch, NodeId, Scope};
use epoch_proto::raft::lease_service_client::LeaseServiceClient;
use epoch_proto::raft::{self, DelayLeft, LeaseSource, Renewals, SessionAt};
use epochd_consensus::{ClusterView, PEER_MESSAGE_BYTES_MAX, Traffic, clock};
use epochd_machine::{Leadership, SessionKey};
use tonic::Status;
use tonic::transport::Channel;

use super::source::{RenewalSource, RenewalTimes};
use super::table::Filling;
use crate::node::Node;

/// The time-out of any `LeaseService` call, with room for a new connection. A leader without a
/// majority stops serving sooner.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The other voters, with their addresses.
pub(super) fn other_voters(
    node: &Node,
    view: &ClusterView,
) -> impl Iterator<Item = (NodeId, String)> {
    let voters = view
        .members
        .iter()
        .filter(|(peer, member)| member.voter && **peer != node.id);
    voters.map(|(peer, member)| (*peer, member.addresses.peer.clone()))
}

pub(super) fn lease_client(
    node: &Node,
    peer: NodeId,
    address: &str,
) -> Result<LeaseServiceClient<Channel>, Status> {
    let channel = node.consensus.channel(peer, address, Traffic::Calls);
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(LeaseServiceClient::new(channel).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX))
}

pub(super) fn source_message(source: RenewalSource) -> LeaseSource {
    LeaseSource {
        term: source.leadership.term,
        node: source.leadership.node,
        membership: source.membership,
    }
}

pub(super) fn source_of(message: &LeaseSource) -> RenewalSource {
    RenewalSource {
        leadership: Leadership {
            term: message.term,
            node: message.node,
        },
        membership: message.membership,
    }
}

pub(super) fn ago_ms(at: Duration, now: Duration) -> u64 {
    clock::ms(now.saturating_sub(at))
}

/// The boot time `ago_ms` before `now`. A time before this machine booted is clamped to the boot,
/// which is safe because it is later.
pub(super) fn time_of_age(ago_ms: u64, now: Duration) -> Duration {
    now.saturating_sub(Duration::from_millis(ago_ms))
}

pub(super) fn renewals_message(renewed: &[(SessionKey, Duration)], now: Duration) -> Renewals {
    let mut ages = Renewals::default();
    for (session, at) in renewed {
        ages.indexes.push(session.index);
        ages.offsets.push(session.offset);
        ages.ages_ms.push(ago_ms(*at, now));
    }
    ages
}

pub(super) fn renewals_of(ages: &Renewals, now: Duration) -> RenewalTimes {
    let sessions = ages.indexes.iter().zip(&ages.offsets);
    sessions
        .zip(&ages.ages_ms)
        .map(|((&index, &offset), &ago_ms)| {
            (SessionKey { index, offset }, time_of_age(ago_ms, now))
        })
        .collect()
}

pub(super) fn session_message(SessionKey { index, offset }: SessionKey) -> SessionAt {
    SessionAt { index, offset }
}

pub(super) fn session_of(SessionAt { index, offset }: SessionAt) -> SessionKey {
    SessionKey { index, offset }
}

pub(super) fn filling_message(filling: Filling) -> raft::Filling {
    raft::Filling {
        begun_by: filling.begun_by,
        after: filling.after.map(session_message),
    }
}

pub(super) fn filling_of(message: raft::Filling) -> Filling {
    Filling {
        begun_by: message.begun_by,
        after: message.after.map(session_of),
    }
}

pub(super) fn delay_message(
    (scope, epoch, until): (&Scope, Epoch, Duration),
    now: Duration,
) -> DelayLeft {
    DelayLeft {
        scope: scope.to_string(),
        epoch: epoch.get(),
        // Round up, so that the receiver's end is never earlier than the true one.
        left_ms: clock::ms(until.saturating_sub(now)) + 1,
    }
}

/// Returns the scope, lost epoch and end of each delay.
pub(super) fn delay_ends(delays: &[DelayLeft], now: Duration) -> Vec<(Scope, Epoch, Duration)> {
    let ends = delays.iter().filter_map(|delay| {
        let until = now.saturating_add(Duration::from_millis(delay.left_ms));
        let scope = delay.scope.parse().ok()?;
        let epoch = Epoch::new(delay.epoch).ok()?;
        Some((scope, epoch, until))
    });
    ends.collect()
}
