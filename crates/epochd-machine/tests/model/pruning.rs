//! Checks promise P5 (no late write) where a fence and its floor cannot change together: in an
//! object store, or at a git server without the hook. Every read and every conditional write is a
//! step of its own.

use stateright::{Model, Property};

/// The epoch of each request, and whether it writes. A request that does not write is a barrier.
const REQUESTS: [(u8, bool); 4] = [(1, true), (1, false), (2, true), (3, true)];
const PRUNES: u8 = 2;

/// A guard that differs from the real one in one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PruningFlaw {
    NoPlaceholder,
    FloorEndsAtBarrier,
    UnconditionalDelete,
}

impl PruningFlaw {
    /// All flaws, each with its title and its description, for the document.
    pub(crate) const ALL: [(Self, &str, &str); 3] = [
        (
            Self::NoPlaceholder,
            "no placeholder",
            "A first write creates the document if it is absent",
        ),
        (
            Self::FloorEndsAtBarrier,
            "a floor that ends at the first barrier",
            "As in a database, the floor binds only a scope without a fence",
        ),
        (
            Self::UnconditionalDelete,
            "an unconditional delete",
            "The prune removes the document even if it has changed",
        ),
    ];
}

#[derive(Debug)]
pub(crate) struct PruningModel(pub(crate) Option<PruningFlaw>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ModelDocument {
    /// The document's epoch; 0 in a placeholder.
    epoch: u8,
    is_written: bool,
    /// Identifies this version of the document, by who stored it and by how many prunes had
    /// happened before.
    version: (usize, u8),
}

/// Records how far a request or a prune has progressed, and what it has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum ModelProgress {
    #[default]
    Idle,
    HasRead(Option<ModelDocument>),
    /// A request has checked the floor, or a prune has raised it.
    PastFloor(Option<ModelDocument>),
    Done,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct PruningState {
    document: Option<ModelDocument>,
    floor: u8,
    requests: [ModelProgress; REQUESTS.len()],
    prune: ModelProgress,
    prunes: u8,
    /// The highest epoch that was ever accepted.
    newest: u8,
    broken: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum PruningStep {
    Request(usize),
    Prune,
}

impl PruningModel {
    pub(crate) fn bounds() -> String {
        format!("overlapping requests {}, prunes {PRUNES}", REQUESTS.len())
    }

    /// Takes the step, and says what it did. `None` if there is no step to take.
    fn take(&self, state: &mut PruningState, step: PruningStep) -> Option<&'static str> {
        match step {
            PruningStep::Request(index) => self.request(state, index),
            PruningStep::Prune => self.prune(state),
        }
    }

    fn request(&self, state: &mut PruningState, index: usize) -> Option<&'static str> {
        let (epoch, writes) = REQUESTS[index];
        let version = (index, state.prunes);
        let (progress, event) = match state.requests[index] {
            ModelProgress::Idle => (ModelProgress::HasRead(state.document), "reads the document"),
            ModelProgress::HasRead(read) => {
                let fence = read.map_or(0, |document| document.epoch);
                let ignores_floor = read.is_some_and(|document| document.is_written)
                    || self.0 == Some(PruningFlaw::FloorEndsAtBarrier) && fence > 0;
                match epoch >= fence && (ignores_floor || epoch > state.floor) {
                    true => (
                        ModelProgress::PastFloor(read),
                        "reads the floor, and may go on",
                    ),
                    false => (ModelProgress::Done, "is refused"),
                }
            }
            ModelProgress::PastFloor(read) if read != state.document => {
                (ModelProgress::Idle, "starts over")
            }
            ModelProgress::PastFloor(None)
                if writes && self.0 != Some(PruningFlaw::NoPlaceholder) =>
            {
                state.document = Some(ModelDocument {
                    epoch: 0,
                    is_written: false,
                    version,
                });
                (ModelProgress::Idle, "stores a placeholder")
            }
            ModelProgress::PastFloor(read) => {
                let is_written = writes || read.is_some_and(|document| document.is_written);
                state.document = Some(ModelDocument {
                    epoch,
                    is_written,
                    version,
                });
                state.broken = writes && epoch < state.newest;
                state.newest = state.newest.max(epoch);
                (ModelProgress::Done, "takes effect")
            }
            ModelProgress::Done => return None,
        };
        state.requests[index] = progress;
        Some(event)
    }

    fn prune(&self, state: &mut PruningState) -> Option<&'static str> {
        let (progress, event) = match state.prune {
            ModelProgress::Idle if state.prunes < PRUNES => (
                ModelProgress::HasRead(Some(state.document?)),
                "reads the document",
            ),
            ModelProgress::HasRead(read) => {
                state.floor = state.floor.max(read?.epoch);
                (
                    ModelProgress::PastFloor(read),
                    "raises the floor to what it has read",
                )
            }
            ModelProgress::PastFloor(read)
                if read == state.document || self.0 == Some(PruningFlaw::UnconditionalDelete) =>
            {
                state.document = None;
                state.prunes += 1;
                (ModelProgress::Idle, "removes the document")
            }
            ModelProgress::PastFloor(_) => (ModelProgress::Idle, "starts over"),
            ModelProgress::Idle | ModelProgress::Done => return None,
        };
        state.prune = progress;
        Some(event)
    }
}

impl Model for PruningModel {
    type State = PruningState;
    type Action = PruningStep;

    fn init_states(&self) -> Vec<PruningState> {
        vec![PruningState::default()]
    }

    fn actions(&self, _: &PruningState, actions: &mut Vec<PruningStep>) {
        actions.extend((0..REQUESTS.len()).map(PruningStep::Request));
        actions.push(PruningStep::Prune);
    }

    fn next_state(&self, before: &PruningState, step: PruningStep) -> Option<PruningState> {
        let mut state = before.clone();
        self.take(&mut state, step)?;
        Some(state)
    }

    fn format_step(&self, before: &PruningState, step: PruningStep) -> Option<String> {
        let event = self.take(&mut before.clone(), step)?;
        Some(match step {
            PruningStep::Prune => format!("The prune {event}."),
            PruningStep::Request(index) => match REQUESTS[index] {
                (epoch, true) => format!("The write at epoch {epoch} {event}."),
                (epoch, false) => format!("The barrier at epoch {epoch} {event}."),
            },
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("P5", |_, state: &PruningState| {
            !state.broken
        })]
    }
}
