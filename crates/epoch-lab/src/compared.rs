//! How much of the nodes' history of grants a recording covers.

use std::fmt;

use serde::Serialize;

use crate::observation::Event;
use crate::recording::Recording;

/// How much of the nodes' history a drill has compared. The JSON names are stable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Compared {
    /// The number of grants that were compared.
    pub grants: usize,
    /// The number of nodes whose history was compared.
    pub nodes: usize,
    /// What was left out, and why.
    pub unchecked: Vec<String>,
}

impl Compared {
    /// Counts the grants and nodes of the listings that were read to the end.
    #[must_use]
    pub fn of(recording: &Recording) -> Self {
        let mut compared = Self::default();
        let mut listed = 0;
        for observation in &recording.observations {
            match &observation.event {
                Event::Listed { .. } => listed += 1,
                Event::HistoryRead { nodes, .. } => {
                    compared.grants = listed;
                    compared.nodes = nodes.len();
                }
                event @ Event::HistoryUnread { .. } => compared.unchecked.push(event.to_string()),
                _ => {}
            }
        }
        compared
    }
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.nodes {
            0 => f.write_str("not checked"),
            1 => write!(f, "{} grants on 1 node", self.grants),
            nodes => write!(f, "{} grants on {nodes} nodes", self.grants),
        }
    }
}
