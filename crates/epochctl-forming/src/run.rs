//! The state that all steps of a run share, and what they report.

use std::sync::atomic::AtomicBool;

use crate::goal::Goal;
use crate::nodes::Courier;
use crate::store::KeyStore;

/// What a run reports as it goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A change that the run has made to a node or to the cluster.
    Changed(String),
    /// What the run is waiting for.
    Waiting(String),
    /// A problem that the run has noticed, but does not fix.
    Warning(String),
}

/// What all steps of a run share.
pub(crate) struct Run<'a> {
    pub(crate) goal: &'a Goal,
    pub(crate) store: &'a KeyStore,
    pub(crate) courier: Courier,
    /// For each `CaKind`, whether the goal asks for a new CA, and the run has not yet made one or
    /// found one under way.
    pub(crate) new_ca_unanswered: [AtomicBool; 2],
    /// The new server CA that the operator says all clients trust, as PEM.
    pub(crate) confirmed_ca: Option<String>,
    pub(crate) report: &'a (dyn Fn(Event) + Sync),
}

impl Run<'_> {
    pub(crate) fn changed(&self, what: String) {
        (self.report)(Event::Changed(what));
    }
}
