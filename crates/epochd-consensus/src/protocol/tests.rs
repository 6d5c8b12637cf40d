//! Fixtures that drive one node's protocol by hand. Each file below tests the module of its name,
//! and `peers` tests `protocol.rs` itself.

mod catch_up;
mod election;
mod flushes;
mod following;
mod leading;
mod pace;
mod peers;
mod stuck;
mod time;
mod votes;

use super::election::{Campaign, FIRST_ENTRY_DEFERRED_TURNS};
use super::*;
use crate::clock;
use crate::test_node::{log_id, ms, new_detector};
use crate::timing::{
    FLUSH_COUNTS_FOR, FLUSH_HANGS_AFTER, LEADER_LIVE_FOR, LEASES_APART, SILENCE_AFTER, STUCK_AFTER,
    TURN, VOTE_COUNTS_FOR, VOTES_APART_MAX,
};
use crate::types::{DiskPosition, LeaderId};
use crate::wire::encode;

const TERM_1: Leadership = Leadership { term: 1, node: 1 };
const TERM_2: Leadership = Leadership { term: 2, node: 1 };
const SECOND: Duration = Duration::from_secs(1);

/// Returns the protocol of one of three voters. Its process has just started.
fn started(me: NodeId) -> Protocol {
    let boot = ms(100_000);
    let wall = ms(1_800_000_000_000);
    let detector = new_detector(me, DiskPosition::default());
    let mut protocol = Protocol::new(detector, Timing::default(), boot);
    protocol.voters = [1, 2, 3].into();
    protocol.advance(Reading { boot, wall });
    protocol
}

/// Returns the protocol of a voter that has run for a while, and has received no message from a peer.
fn voter(me: NodeId) -> Protocol {
    let mut protocol = started(me);
    protocol.wait(QUIET + DEFER_FOR);
    protocol
}

impl Protocol {
    fn wait(&mut self, time: Duration) {
        let boot = self.now.boot + time;
        let wall = self.now.wall + time;
        self.advance(Reading { boot, wall });
    }

    /// Delivers an immediate answer to a ping. Unless `change` says otherwise, the peer has no
    /// leader, knows the time, and has this node's clock.
    fn gets_answer(&mut self, node: NodeId, change: impl FnOnce(&mut PingResponse)) {
        let mut answer = PingResponse {
            node,
            knows_time: true,
            wall_ms: clock::ms(self.now.wall),
            ..PingResponse::default()
        };
        change(&mut answer);
        self.on_ping_answer(&answer, self.now.boot);
    }

    fn gets_answer_with_clock_behind(&mut self, node: NodeId, knows_time: bool) {
        self.gets_answer(node, |answer| {
            answer.wall_ms -= 1_000;
            answer.knows_time = knows_time;
        });
    }

    fn follows(&mut self, node: NodeId) {
        self.on_leader_message(Leadership { term: 1, node });
    }

    fn flushes_in(&mut self, time: Duration) {
        self.disk.flushes.on_queued(self.now.boot - time);
        self.disk.flushes.on_flushed(self.now.boot);
        self.disk.flushes.on_done(self.now.boot);
    }

    /// Returns how long it takes until this node campaigns, if all peers answer its pings as `change`
    /// specifies.
    fn campaigns_after(&mut self, change: impl Fn(&mut PingResponse)) -> Duration {
        let me = self.me;
        let begun = self.now.boot;
        while self.campaign().0 != Campaign::Begin {
            self.wait(ms(1));
            for peer in (1..=3).filter(|peer| *peer != me) {
                self.gets_answer(peer, &change);
            }
        }
        self.since(begun)
    }

    fn acknowledged_now(&mut self, leadership: Leadership, voter: NodeId) {
        self.on_acknowledged(leadership, voter, self.now.boot);
    }
}
