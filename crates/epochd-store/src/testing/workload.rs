//! Random batches that add, change and remove small and large rows.

use epoch_core::{Holder, OpenId, RequestId, Scope, SessionId};
use epochd_machine::commands::{Acquire, Close, Open, Release, WriteRecord};
use epochd_machine::{Batch, Command, GrantTerms, Leadership, Outcome, State, Ttl, Value, Wait};
use uuid::Uuid;

use super::{apply_batch, index_below};
use crate::SplitMix;

/// Random batches for one state.
#[derive(Debug, Clone)]
pub(crate) struct RandomBatches {
    random: SplitMix,
    scopes: u64,
    commands_max: u64,
    sessions: Vec<SessionId>,
}

impl RandomBatches {
    pub(crate) fn new(seed: u64, scopes: u64, commands_max: u64) -> Self {
        let random = SplitMix::new(seed);
        let sessions = Vec::new();
        Self {
            random,
            scopes,
            commands_max,
            sessions,
        }
    }

    /// Makes the batch for log index `index` and applies it.
    pub(crate) fn advance(&mut self, state: &mut State, index: u64) -> Batch {
        let term = 1 + index / 50;
        let node = 1 + self.random.below(3);
        let batch = Batch {
            leadership: Leadership { term, node },
            // Advance the time very slowly, so that the rows of free scopes are not removed too
            // soon.
            wall_ms: Some(1_700_000_000_000 + index / 100),
            commands: (0..=self.random.below(self.commands_max))
                .map(|_| self.command(state))
                .collect(),
        };
        for outcome in apply_batch(state, index, &batch) {
            if let Outcome::Opened { session, .. } = outcome {
                self.sessions.push(session);
            }
        }
        batch
    }

    fn command(&mut self, state: &State) -> Command {
        let random = &mut self.random;
        let sessions = &mut self.sessions;
        let scope = Scope::parse(&format!("scope/{}", random.below(self.scopes))).unwrap();
        let held = state.held(&scope).map(|grant| (grant.session, grant.epoch));
        match (random.below(100), held) {
            (draw, _) if draw < 4 || sessions.is_empty() => Command::Open(Open {
                open_id: OpenId(Uuid::from_u128(random.bits().into())),
                holder: Holder::parse("worker").unwrap(),
                ttl: Ttl::from_ms(1_000).unwrap(),
                stall_limit: None,
                principal: None,
                holder_key: None,
                attempt: None,
            }),
            (4, _) => Command::Close(Close {
                session: sessions.swap_remove(index_below(random, sessions.len())),
                stalled: false,
            }),
            (5..30, Some((session, epoch))) => Release {
                scope,
                session,
                epoch,
                unclaimed: false,
            }
            .into(),
            (draw @ 30..60, Some((session, epoch))) => Command::WriteRecord(WriteRecord {
                scope,
                session,
                epoch,
                value: Value::new(&vec![7; if draw == 30 { 4_096 } else { 30 }]).ok(),
                expected_revision: None,
                intent: None,
                is_call_id: false,
                ttl: None,
                request_id: None,
            }),
            _ => Command::Acquire(Acquire {
                wanted: scope.into(),
                session: sessions[index_below(random, sessions.len())],
                request_id: RequestId::new(random.below(10_000) + 1).unwrap(),
                terms: GrantTerms::default(),
                wait: Wait::from_ms(1_000).unwrap(),
                reissue: false,
            }),
        }
    }
}
