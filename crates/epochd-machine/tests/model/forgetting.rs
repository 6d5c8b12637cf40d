//! Checks promise P5 (no late write) for a database's guard that deletes old fences, and keeps a
//! floor in their place. Meanwhile the guard's clock jumps, and the cluster is restored or has all
//! its disks rolled back.
//!
//! The epochs come from the real state machine. Where a fence exists, the real `decide_advance()`
//! makes the guard's decision.

use std::collections::BTreeSet;

use epoch_core::{Advance, Certificate, decide_advance, epoch_time};
use stateright::{Model, Property};

use crate::machine::{EpochSource, TICK, notation};
use crate::restores::{CertificateCache, ModelGrant};

/// A guard that differs from the real ones in one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForgettingFlaw {
    NoFloor,
    RaisedAfterDelete,
    ReadBeforeInsert,
    OnIssueTime,
    AdmitsEqual,
    WithoutIncarnation,
    SparesBarriers,
}

impl ForgettingFlaw {
    /// All flaws, each with its title and its description, for the document.
    pub(crate) const ALL: [(Self, &str, &str); 7] = [
        (
            Self::NoFloor,
            "no floor",
            "The guard relies on the expiry of certificates",
        ),
        (
            Self::RaisedAfterDelete,
            "a floor that is raised after the delete",
            "The two are separate transactions",
        ),
        (
            Self::ReadBeforeInsert,
            "a floor that is read before the insert",
            "A request uses the floor of its snapshot",
        ),
        (
            Self::OnIssueTime,
            "a floor on the time of issue",
            "The guard refuses every certificate that was issued until it forgot the fence, by the true time",
        ),
        (
            Self::AdmitsEqual,
            "a floor that admits its own epoch",
            "The guard refuses only lower epochs",
        ),
        (
            Self::WithoutIncarnation,
            "a floor without the incarnation",
            "The guard compares epochs alone",
        ),
        (
            Self::SparesBarriers,
            "a floor that spares barriers",
            "Only writes check the floor",
        ),
    ];
}

#[derive(Debug, Default)]
pub(crate) struct ForgettingModel {
    pub(crate) flaw: Option<ForgettingFlaw>,
    pub(crate) ticks: u64,
    pub(crate) acquires: usize,
    pub(crate) machine: EpochSource,
    pub(crate) certificates: CertificateCache,
}

/// A certificate. It is valid while the guard's clock shows the tick in which it was issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ModelCertificate {
    grant: ModelGrant,
    issued: u64,
}

/// The guard's floor: an incarnation and an epoch. Some flaws leave out the incarnation, or use the
/// certificate's issue time instead of the epoch.
type ModelFloor = Option<(usize, u64)>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct ForgettingState {
    tick: u64,
    incarnation: usize,
    /// The times of the cluster's acquires. The backup and the old disks have only the first
    /// acquire.
    log: Vec<u64>,
    acquires: usize,
    is_rolled_back: bool,
    issued: BTreeSet<ModelCertificate>,
    guard_clock: u64,
    fence: Option<ModelGrant>,
    floor: ModelFloor,
    /// The value to which a second transaction will raise the floor, if that transaction has not
    /// run yet.
    floor_due: ModelFloor,
    /// A request whose certificate has been verified, and the floor that the request has read. The
    /// floor is set only with the flaw `ReadBeforeInsert`, in which the guard reads the floor too
    /// early: when it verifies the certificate.
    request: Option<(ModelCertificate, ModelFloor)>,
    /// The newest grant that the guard has ever accepted.
    newest: Option<ModelGrant>,
    broken: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ForgettingStep {
    Tick,
    Acquire,
    Restore,
    RollBack,
    SetClock(u64),
    Verify(ModelCertificate),
    Write,
    Barrier,
    Forget,
    RaiseFloor,
}

impl ForgettingModel {
    pub(crate) fn bounds(&self) -> String {
        format!(
            "ticks {}, acquires {}, restores 1, rollbacks 1, any guard clock",
            self.ticks, self.acquires
        )
    }

    fn has(&self, flaw: ForgettingFlaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// A fresh certificate for the last acquire of the log.
    fn certify(&self, state: &mut ForgettingState, holder: usize) {
        let grant = ModelGrant {
            cluster: state.incarnation,
            epoch: self.machine.epoch(&state.log),
            holder,
        };
        state.issued.insert(ModelCertificate {
            grant,
            issued: state.tick,
        });
    }

    fn height(&self, grant: ModelGrant, time: u64) -> ModelFloor {
        Some(if self.has(ForgettingFlaw::OnIssueTime) {
            (0, time)
        } else if self.has(ForgettingFlaw::WithoutIncarnation) {
            (0, grant.epoch)
        } else {
            grant.age()
        })
    }

    /// Runs the request's transaction. That is a single step, because the fence's row is locked
    /// from the insert on. Returns `None` if the request is refused.
    fn commit(&self, state: &mut ForgettingState, writes: bool) -> Option<()> {
        let (ModelCertificate { grant, issued }, early_floor) = state.request.take()?;
        let floor = match self.has(ForgettingFlaw::ReadBeforeInsert) {
            true => early_floor,
            false => state.floor,
        };
        let height = self.height(grant, issued);
        let passes_floor = state.fence.is_some()
            || height > floor
            || self.has(ForgettingFlaw::AdmitsEqual) && height == floor
            || self.has(ForgettingFlaw::SparesBarriers) && !writes;
        let signed = |grant: ModelGrant| self.certificates.of(grant.cluster, grant);
        let fence = state.fence.map(signed);
        let certificate = signed(grant);
        let decided = decide_advance(
            certificate.scope(),
            fence.as_ref().map(Certificate::fence),
            &certificate,
        );
        if !passes_floor || matches!(decided, Advance::Refuse(_)) {
            return None;
        }
        state.fence = Some(grant);
        match state
            .newest
            .is_some_and(|newest| grant != newest && grant.age() <= newest.age())
        {
            true => state.broken = writes,
            false => state.newest = Some(grant),
        }
        Some(())
    }
}

impl Model for ForgettingModel {
    type State = ForgettingState;
    type Action = ForgettingStep;

    fn init_states(&self) -> Vec<ForgettingState> {
        let mut state = ForgettingState {
            log: vec![0],
            ..ForgettingState::default()
        };
        self.certify(&mut state, 0);
        vec![state]
    }

    fn actions(&self, state: &ForgettingState, actions: &mut Vec<ForgettingStep>) {
        // Real guards have further conditions for deleting a fence, besides the age of its epoch.
        // Those conditions only remove possible steps, so the model covers the real guards too.
        let is_old = |fence: ModelGrant| epoch_time::ms_of(fence.epoch) < state.guard_clock;
        let steps = [
            (ForgettingStep::Tick, state.tick < self.ticks),
            (ForgettingStep::Acquire, state.acquires < self.acquires),
            (ForgettingStep::Restore, state.incarnation == 0),
            (ForgettingStep::RollBack, !state.is_rolled_back),
            (ForgettingStep::Write, state.request.is_some()),
            (ForgettingStep::Barrier, state.request.is_some()),
            (ForgettingStep::Forget, state.fence.is_some_and(is_old)),
            (ForgettingStep::RaiseFloor, state.floor_due.is_some()),
        ];
        actions.extend(
            steps
                .into_iter()
                .filter_map(|(step, is_possible)| is_possible.then_some(step)),
        );
        actions.extend((0..=self.ticks + 1).map(ForgettingStep::SetClock));
        let valid = state
            .issued
            .iter()
            .filter(|certificate| certificate.issued == state.guard_clock);
        actions.extend(valid.copied().map(ForgettingStep::Verify));
    }

    fn next_state(
        &self,
        before: &ForgettingState,
        action: ForgettingStep,
    ) -> Option<ForgettingState> {
        let mut state = before.clone();
        match action {
            ForgettingStep::Tick => state.tick += 1,
            ForgettingStep::Acquire => {
                state.acquires += 1;
                state.log.push(state.tick);
                self.certify(&mut state, before.acquires + 1);
            }
            ForgettingStep::Restore => {
                state.incarnation = 1;
                state.log.truncate(1);
            }
            ForgettingStep::RollBack => {
                state.is_rolled_back = true;
                state.incarnation = 0;
                state.log.truncate(1);
                self.certify(&mut state, 0);
            }
            ForgettingStep::SetClock(tick) => state.guard_clock = tick,
            ForgettingStep::Verify(certificate) => {
                let early_floor = state
                    .floor
                    .filter(|_| self.has(ForgettingFlaw::ReadBeforeInsert));
                state.request = Some((certificate, early_floor));
            }
            ForgettingStep::Write => self.commit(&mut state, true)?,
            ForgettingStep::Barrier => self.commit(&mut state, false)?,
            ForgettingStep::Forget => {
                let height = self.height(state.fence.take()?, state.tick);
                if self.has(ForgettingFlaw::RaisedAfterDelete) {
                    state.floor_due = state.floor_due.max(height);
                } else if !self.has(ForgettingFlaw::NoFloor) {
                    state.floor = state.floor.max(height);
                }
            }
            ForgettingStep::RaiseFloor => state.floor = state.floor.max(state.floor_due.take()),
        }
        Some(state)
    }

    fn format_step(&self, before: &ForgettingState, action: ForgettingStep) -> Option<String> {
        let after = self.next_state(before, action)?;
        Some(match action {
            ForgettingStep::Tick => TICK.to_owned(),
            ForgettingStep::Acquire => format!(
                "Holder {} gets epoch {}.",
                after.acquires,
                notation(self.machine.epoch(&after.log))
            ),
            ForgettingStep::Restore => "A backup is restored, as a new incarnation.".to_owned(),
            ForgettingStep::RollBack => {
                "All disks are rolled back, and holder 0 gets a fresh certificate.".to_owned()
            }
            ForgettingStep::SetClock(tick) => format!(
                "The guard's clock shows tick {tick}, at tick {}.",
                after.tick
            ),
            ForgettingStep::Verify(ModelCertificate { grant, .. }) => format!(
                "Holder {} begins a request at epoch {}, and its certificate verifies.",
                grant.holder,
                notation(grant.epoch)
            ),
            ForgettingStep::Write => "The request writes.".to_owned(),
            ForgettingStep::Barrier => "The request sets the fence, as a barrier.".to_owned(),
            ForgettingStep::Forget => "The guard deletes the fence.".to_owned(),
            ForgettingStep::RaiseFloor => "The guard raises the floor.".to_owned(),
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("P5", |_, state: &ForgettingState| {
            !state.broken
        })]
    }
}
