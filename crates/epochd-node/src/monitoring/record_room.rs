//! This file reports how close the records are to their size limits, in the status and the metrics.

use std::cmp::Reverse;

use epoch_core::Principal;
use epoch_proto::v1;
use epochd_machine::{RecordUsage, State, record_bytes_max};

/// The status shows a finding once a limit is this full. The alert in alerts.yml has the same
/// threshold.
pub(super) const NEAR_LIMIT_PERCENT: usize = 80;
/// The status lists at most this many limits, even if more principals are close to their limits.
pub(super) const REPORTED_MAX: usize = 8;

/// One limit, and the records that count against it.
struct RecordRoom<'a> {
    /// Which kind of limit this is, as named in [`v1::RecordUsage`].
    of: &'static str,
    principal: Option<&'a Principal>,
    usage: RecordUsage,
    /// The part of the usage that intents take outside their records' rows. A new record has none.
    intent_bytes: usize,
    /// The part of the usage that new writes can displace, at most.
    deleted_bytes: usize,
    bytes_max: usize,
}

impl RecordRoom<'_> {
    /// How full the limit is, in percent. It is 100 as soon as no further record of the average
    /// size fits, because a small limit refuses writes well before its last byte is used.
    fn percent_full(&self) -> usize {
        let RecordUsage { bytes, rows, .. } = self.usage;
        let average = (bytes - self.intent_bytes) / rows.max(1);
        match bytes + average > self.bytes_max {
            true => 100,
            false => bytes.saturating_mul(100) / self.bytes_max.max(1),
        }
    }
}

/// The room that an owner's deleted records take. The size of their intents is not known, so all of
/// the owner's intents count while any of them belongs to a deleted record.
fn deleted_bytes(state: &State, owner: &Option<Principal>) -> usize {
    let rows = state.record_usage(owner).deleted_bytes;
    match state.has_deleted_intents(owner) {
        true => rows + state.older_intent_bytes(owner),
        false => rows,
    }
}

fn rooms(state: &State) -> impl Iterator<Item = RecordRoom<'_>> {
    let cluster = RecordRoom {
        of: "cluster",
        principal: None,
        usage: state.total_record_usage(),
        intent_bytes: state
            .record_owners()
            .map(|owner| state.older_intent_bytes(owner))
            .sum(),
        deleted_bytes: state
            .record_owners()
            .map(|owner| deleted_bytes(state, owner))
            .sum(),
        bytes_max: record_bytes_max(state.format()),
    };
    // Ignore records without an owner once the cluster has permissions, because nobody can add to
    // them then.
    let is_limited = |owner: &&Option<Principal>| owner.is_some() || state.is_open();
    let owners = state
        .record_owners()
        .filter(is_limited)
        .map(|owner| RecordRoom {
            of: owner.as_ref().map_or("anonymous", |_| "principal"),
            principal: owner.as_ref(),
            usage: state.record_usage(owner),
            intent_bytes: state.older_intent_bytes(owner),
            deleted_bytes: deleted_bytes(state, owner),
            bytes_max: state.record_limit(owner),
        });
    std::iter::once(cluster).chain(owners)
}

/// Returns the used fraction of the limit that is closest to being reached, from 0 to 1.
pub(super) fn fullest_ratio(state: &State) -> f64 {
    let percent = rooms(state).map(|room| room.percent_full()).max();
    percent.unwrap_or(0) as f64 / 100.0
}

/// Lists the limits that are nearly full. Every caller gets the same entries, and so the same
/// health verdict, but does not see other tenants' names.
pub(super) fn near_limit(state: &State, caller: Option<&Principal>) -> Vec<v1::RecordUsage> {
    let near = rooms(state).filter(|room| room.percent_full() >= NEAR_LIMIT_PERCENT);
    let mut near: Vec<_> = near.into_iter().collect();
    near.sort_by_key(|room| Reverse(room.percent_full()));
    let may_see = |principal: &&Principal| caller == Some(principal) || state.may_operate(caller);
    let message = |room: &RecordRoom<'_>| v1::RecordUsage {
        of: room.of.to_owned(),
        principal: room.principal.filter(may_see).map(Principal::to_string),
        bytes: room.usage.bytes as u64,
        deleted_bytes: room.deleted_bytes as u64,
        bytes_max: room.bytes_max as u64,
    };
    near.iter().take(REPORTED_MAX).map(message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_records_many_intents_do_not_count_as_the_size_of_the_next_record() {
        let percent_full = |intent_bytes| {
            let room = RecordRoom {
                of: "cluster",
                principal: None,
                usage: RecordUsage {
                    rows: 1,
                    bytes: 600,
                    deleted_bytes: 0,
                },
                intent_bytes,
                deleted_bytes: 0,
                bytes_max: 1_000,
            };
            room.percent_full()
        };
        assert_eq!((percent_full(500), percent_full(0)), (60, 100));
    }
}
