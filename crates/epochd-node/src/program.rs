//! What a node needs of the program that it runs in: `epochd`, or the simulation.

use std::fmt::Debug;

use epochd_machine::StateEvent;

/// The program around a node.
pub trait Program: Debug + Sync {
    /// Ends the process, because continuing would break a promise.
    fn stop(&self, why: &str) -> !;

    /// How many log lines the process could not write.
    fn dropped_log_lines(&self) -> u64;

    /// Receives the events of each applied entry before any client does, so that the simulation can
    /// check them.
    fn observe(&self, _events: &[StateEvent]) {}
}
