//! Runs the checker over a model.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Model, Property};

/// The result of checking a model.
#[derive(Debug)]
pub(crate) struct Exploration {
    /// The number of distinct states.
    pub(crate) states: usize,
    /// The length of the longest path explored.
    pub(crate) steps: usize,
    /// The shortest path to a broken promise, in words.
    pub(crate) story: Option<Vec<String>>,
}

/// Searches the model's states breadth first until a promise is broken. It uses one thread, so that
/// it finds the same path each time.
pub(crate) fn check<M>(model: M) -> Exploration
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + PartialEq + Hash + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq,
{
    // Allow only one property: with several, the checker keeps the last path found in a block, not
    // the shortest.
    let [Property { name, .. }] = model.properties()[..] else {
        panic!("a model has one property")
    };
    let checker = model.checker().threads(1).spawn_bfs().join();
    let story = checker.discovery(name).map(|path| {
        let steps = path.into_vec().into_iter();
        steps
            .filter_map(|(state, action)| checker.model().format_step(&state, action?))
            .collect()
    });
    Exploration {
        states: checker.unique_state_count(),
        // The first state counts as a depth of one.
        steps: checker.max_depth().saturating_sub(1),
        story,
    }
}
