//! Checks promise P5 (no late write) with one guarded resource, and a backup that is restored twice
//! while the original cluster keeps running.
//!
//! The epochs come from the real state machine; the guard is the real `decide()`, over real
//! certificates.

use std::collections::BTreeMap;

use epoch_core::{
    Advance, Certificate, Claims, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, Incarnation,
    Position, ProposedWrite, Scope, SigningKey, Validity, Verdict, Verifier, decide,
    decide_advance,
};
use parking_lot::Mutex;
use stateright::{Model, Property};
use uuid::Uuid;

use crate::machine::{EpochSource, TICK, notation};
use crate::rule::SafetyRule;

/// How far each cluster's clock is ahead, in ticks of half a second: first the original cluster,
/// and then the two clusters that are restored from its backup.
const AHEAD: [u64; 3] = [0, 4, 0];

#[derive(Debug)]
pub(crate) struct RestoreModel {
    pub(crate) removed: Option<SafetyRule>,
    pub(crate) ticks: u64,
    pub(crate) acquires: usize,
    pub(crate) machine: EpochSource,
    pub(crate) certificates: CertificateCache,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct RestoreState {
    tick: u64,
    /// The log of each cluster: the times of its acquires.
    logs: Vec<Vec<u64>>,
    granted: Vec<ModelGrant>,
    /// What the guard has recorded.
    fence: Option<ModelGrant>,
    /// The newest grant that the guard has admitted or been raised to.
    newest: Option<ModelGrant>,
    broken: bool,
}

/// A grant, ordered by age: a later restore is newer, and within one cluster a higher epoch is
/// newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ModelGrant {
    pub(crate) cluster: usize,
    pub(crate) epoch: u64,
    /// Tells grants with the same epoch apart.
    pub(crate) holder: usize,
}

impl ModelGrant {
    pub(crate) fn age(self) -> (usize, u64) {
        (self.cluster, self.epoch)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum RestoreStep {
    Tick,
    Restore,
    Acquire { cluster: usize },
    Write(ModelGrant),
    Barrier(ModelGrant),
}

/// A cache of certificates, so that each grant is signed only once.
#[derive(Debug, Default)]
pub(crate) struct CertificateCache(Mutex<BTreeMap<(usize, ModelGrant), Certificate>>);

impl CertificateCache {
    pub(crate) fn of(&self, incarnation: usize, granted: ModelGrant) -> Certificate {
        let mut known = self.0.lock();
        let certificate = known.entry((incarnation, granted));
        certificate
            .or_insert_with(|| certificate_of(incarnation, granted))
            .clone()
    }
}

fn scope() -> Scope {
    Scope::parse("a").unwrap()
}

fn certificate_of(incarnation: usize, granted: ModelGrant) -> Certificate {
    let cluster = ClusterId(Uuid::from_u128(1));
    let holder = format!("{}-{}", granted.cluster, granted.holder);
    let fence = Fence {
        incarnation: Incarnation(Uuid::from_u128(u128::try_from(incarnation).unwrap() + 1)),
        epoch: Epoch::new(granted.epoch).unwrap(),
        position: Position {
            group: 0,
            term: 1,
            leader: 1,
            index: 1,
            offset: 0,
        },
        grant: Some(Grant {
            holder: Holder::parse(&holder).unwrap(),
            hash: GrantHash([0; 32]),
        }),
    };
    let validity = Validity {
        issued_at_s: 0,
        expires_at_s: 60,
        jti: "1".to_owned(),
    };
    let claims = Claims::new(cluster, scope(), fence, validity).unwrap();
    let key = SigningKey::from_seed(&[1; 32]).unwrap();
    let keys = std::iter::once(key.verifying_key().clone()).collect();
    let text = key.sign(&claims).unwrap();
    Verifier::new(cluster, keys).verify(&text, 0).unwrap()
}

impl RestoreModel {
    /// Describes the bounds of the checker's search.
    pub(crate) fn bounds(&self) -> String {
        let restores = AHEAD.len() - 1;
        format!(
            "ticks {}, acquires {}, restores {restores}",
            self.ticks, self.acquires
        )
    }

    fn certificate(&self, granted: ModelGrant) -> Certificate {
        let incarnation = if self.removed == Some(SafetyRule::Incarnation) {
            0
        } else {
            granted.cluster
        };
        self.certificates.of(incarnation, granted)
    }

    /// Whether the guard admits a write.
    fn write(&self, state: &mut RestoreState, granted: ModelGrant) -> bool {
        let fence = state.fence.map(|fence| self.certificate(fence));
        let scope = scope();
        let certificate = self.certificate(granted);
        let decision = decide(&ProposedWrite {
            scope: &scope,
            fence: fence.as_ref().map(Certificate::fence),
            certificate: &certificate,
            intent: None,
            recorded: None,
            expected_revision: None,
            revision: 0,
        });
        if decision.raise.is_some() {
            state.fence = Some(granted);
        }
        decision.verdict == Verdict::Admit
    }

    /// Sends a barrier for the grant. Returns whether the guard's fence is at that grant
    /// afterwards.
    fn barrier(&self, state: &mut RestoreState, granted: ModelGrant) -> bool {
        let fence = state.fence.map(|fence| self.certificate(fence));
        let fence = fence.as_ref().map(Certificate::fence);
        match decide_advance(&scope(), fence, &self.certificate(granted)) {
            Advance::Raise(_) => {
                state.fence = Some(granted);
                true
            }
            Advance::Unchanged => true,
            Advance::Refuse(_) => false,
        }
    }
}

impl Model for RestoreModel {
    type State = RestoreState;
    type Action = RestoreStep;

    fn init_states(&self) -> Vec<RestoreState> {
        // Start from a backup in which one epoch was granted to two holders.
        // `ClusterModel::retries` shows that this can happen.
        let given = |holder| ModelGrant {
            cluster: 0,
            epoch: self.machine.epoch(&[0]),
            holder,
        };
        vec![RestoreState {
            tick: 0,
            logs: vec![vec![0]],
            granted: vec![given(0), given(1)],
            fence: None,
            newest: None,
            broken: false,
        }]
    }

    fn actions(&self, state: &RestoreState, actions: &mut Vec<RestoreStep>) {
        if state.tick < self.ticks {
            actions.push(RestoreStep::Tick);
        }
        if state.logs.len() < AHEAD.len() {
            actions.push(RestoreStep::Restore);
        }
        if state.granted.len() < 2 + self.acquires {
            let clusters = 0..state.logs.len();
            actions.extend(clusters.map(|cluster| RestoreStep::Acquire { cluster }));
        }
        for granted in &state.granted {
            actions.push(RestoreStep::Write(*granted));
            actions.push(RestoreStep::Barrier(*granted));
        }
    }

    fn next_state(&self, before: &RestoreState, action: RestoreStep) -> Option<RestoreState> {
        let mut state = before.clone();
        match action {
            RestoreStep::Tick => state.tick += 1,
            RestoreStep::Restore => state.logs.push(vec![0]),
            RestoreStep::Acquire { cluster } => {
                let log = &mut state.logs[cluster];
                log.push(state.tick + AHEAD[cluster]);
                let granted = ModelGrant {
                    cluster,
                    epoch: self.machine.epoch(log),
                    holder: 0,
                };
                let mut earlier = state.granted.iter();
                state.broken = earlier.any(|one| one.cluster == cluster && *one >= granted);
                state.granted.push(granted);
            }
            RestoreStep::Write(granted) => {
                let admitted = self.write(&mut state, granted);
                state.broken = admitted
                    && state
                        .newest
                        .is_some_and(|newest| granted != newest && granted.age() <= newest.age());
                if admitted {
                    state.newest = state.newest.max(Some(granted));
                }
            }
            RestoreStep::Barrier(granted) => {
                if self.barrier(&mut state, granted) {
                    state.newest = state.newest.max(Some(granted));
                }
            }
        }
        Some(state)
    }

    fn format_step(&self, before: &RestoreState, action: RestoreStep) -> Option<String> {
        let after = self.next_state(before, action.clone())?;
        Some(match action {
            RestoreStep::Tick => TICK.to_owned(),
            RestoreStep::Restore => {
                let cluster = before.logs.len();
                let clock = match AHEAD[cluster] / 2 {
                    0 => "right".to_owned(),
                    ahead_s => format!("{ahead_s} s ahead"),
                };
                format!("The backup is restored as cluster {cluster}, whose clock is {clock}.")
            }
            RestoreStep::Acquire { cluster } => format!(
                "Cluster {cluster} gives epoch {}.",
                notation(after.granted.last()?.epoch)
            ),
            RestoreStep::Write(granted) => format!(
                "The holder of {} of cluster {} writes, and `decide()` says {}.",
                notation(granted.epoch),
                granted.cluster,
                if self.write(&mut before.clone(), granted) {
                    "`Admit`"
                } else {
                    "`Refuse`"
                }
            ),
            RestoreStep::Barrier(granted) => format!(
                "The holder of {} of cluster {} has the fence raised.",
                notation(granted.epoch),
                granted.cluster
            ),
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("P1 and P5", |_, state: &RestoreState| {
            !state.broken
        })]
    }
}
