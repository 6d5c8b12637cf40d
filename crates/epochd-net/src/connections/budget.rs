//! One budget of open files for a node's listeners.
//!
//! A node that cannot open its next log file must stop. So some files are reserved, and connections
//! get only the rest. Each listener has a share of its own, so that clients cannot lock out peers
//! or the metrics scraper.

use rustix::process::{Resource, getrlimit};

/// The most connections of a listener, however many files the process may open.
const OPEN_MAX: usize = 16_384;
/// The lowest limit on a listener's connections. It has room for eight peers with four connections
/// each.
const OPEN_MIN: usize = 40;
/// The fewest files that are reserved for the log, snapshots, the state cache and connections to
/// peers. An idle node of three has about 30 files open.
const RESERVE_MIN: usize = 96;

/// How many sockets each listener may have open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileBudget {
    /// Sockets of the client listener.
    pub client: usize,
    /// Sockets of the peer listener.
    pub peer: usize,
    /// Sockets of the admin listener.
    pub admin: usize,
}

impl FileBudget {
    /// Returns the budget of one node, given that this process runs `nodes` nodes.
    pub fn of_process(nodes: usize) -> Self {
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.map_or(usize::MAX, |files| files.try_into().unwrap_or(usize::MAX));
        let files = limit / nodes;
        let needed = RESERVE_MIN + 3 * OPEN_MIN;
        if files < needed {
            tracing::warn!(
                limit,
                needed = needed * nodes,
                "the limit on open files is too low: raise it (ulimit -n, or LimitNOFILE)"
            );
        }
        Self::of(files)
    }

    fn of(files: usize) -> Self {
        let sockets = files.saturating_sub((files / 4).max(RESERVE_MIN));
        let eighth = (sockets / 8).clamp(OPEN_MIN, OPEN_MAX);
        Self {
            client: sockets.saturating_sub(2 * eighth).clamp(OPEN_MIN, OPEN_MAX),
            peer: eighth,
            admin: eighth,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_listeners_together_leave_the_reserve() {
        for files in (RESERVE_MIN + 3 * OPEN_MIN..200_000).chain([usize::MAX]) {
            let FileBudget {
                client,
                peer,
                admin,
            } = FileBudget::of(files);
            assert!(client + peer + admin + (files / 4).max(RESERVE_MIN) <= files);
            // Clients get at least half of the files, until they reach `OPEN_MAX`.
            assert!(
                files < 512 || client >= (files / 2).min(OPEN_MAX),
                "{files}"
            );
        }
        assert_eq!(FileBudget::of(1_024).client, 576);
    }
}
