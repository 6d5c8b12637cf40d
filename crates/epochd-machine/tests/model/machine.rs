//! Uses the real state machine to find the epoch that the last entry of a log grants.

use std::collections::BTreeMap;

use epoch_core::{ClusterId, Holder, Incarnation, OpenId, RequestId, Scope, SessionId};
use epochd_machine::commands::{Acquire, Close, Open};
use epochd_machine::{
    Batch, Command, EntryId, GrantTerms, Leadership, Outcome, State, Ttl, Wait, apply,
};
use parking_lot::Mutex;
use uuid::Uuid;

/// The text that describes a tick in a failure's story.
pub(crate) const TICK: &str = "Half a second passes.";

/// Every entry is one acquire of the same scope, which is free again at the entry's end.
#[derive(Debug, Default)]
pub(crate) struct EpochSource {
    /// A cache, keyed by the entries' times: the same few logs recur.
    known: Mutex<BTreeMap<Vec<u64>, u64>>,
}

impl EpochSource {
    /// Returns the epoch of the last entry, in a log whose entries carry these times.
    pub(crate) fn epoch(&self, walls: &[u64]) -> u64 {
        let mut known = self.known.lock();
        if let Some(epoch) = known.get(walls) {
            return *epoch;
        }
        let epoch = last_epoch(walls);
        known.insert(walls.to_vec(), epoch);
        epoch
    }
}

/// Formats an epoch as its time and a count. For example, 5+1 is the first epoch of millisecond 5.
pub(crate) fn notation(epoch: u64) -> String {
    format!("{}+{}", epoch >> 10, epoch % (1 << 10))
}

/// A state that nothing has been applied to.
pub(crate) fn state() -> State {
    State::new(
        ClusterId(Uuid::from_u128(1)),
        Incarnation(Uuid::from_u128(2)),
        0,
    )
}

/// Opens a session under `open_id`.
pub(crate) fn open(open_id: OpenId) -> Command {
    Command::Open(Open {
        open_id,
        holder: Holder::parse("agent").unwrap(),
        ttl: Ttl::from_ms(1_000).unwrap(),
        stall_limit: None,
        principal: None,
        holder_key: None,
        attempt: None,
    })
}

fn last_epoch(walls: &[u64]) -> u64 {
    let leadership = Leadership { term: 1, node: 1 };
    let mut state = state();
    let mut epoch = 0;
    for (index, wall_ms) in (1..).zip(walls) {
        let session = SessionId {
            open_id: OpenId(Uuid::from_u128(index.into())),
            index,
            offset: 0,
        };
        let acquire = Command::Acquire(Acquire {
            wanted: Scope::parse("a").unwrap().into(),
            session,
            request_id: RequestId::new(1).unwrap(),
            terms: GrantTerms::default(),
            wait: Wait::default(),
            reissue: false,
        });
        let batch = Batch {
            leadership,
            wall_ms: Some(*wall_ms),
            commands: vec![
                open(session.open_id),
                acquire,
                Command::Close(Close {
                    session,
                    stalled: false,
                }),
            ],
        };
        let applied = apply(&mut state, EntryId { leadership, index }, &batch).unwrap();
        let [_, Outcome::Granted { grant, .. }, _] = &applied.outcomes[..] else {
            panic!("{applied:?}")
        };
        epoch = grant.epoch.get();
    }
    epoch
}
