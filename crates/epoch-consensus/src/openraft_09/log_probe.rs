//! Bounds what a new leader sends to find out how far a follower's log matches.
//!
//! openraft bisects the log, and each step sends a fixed number of entries, however large they are.
//! With large ones, a new leader would resend 100s of MiB that the follower has, and commit nothing
//! for seconds. A step's first append already has the answer. So its second one fails without being
//! sent, and openraft goes on to the next step.
//!
//! Invariant: an append is only ever failed, never acknowledged, on the strength of a ping, and no
//! two are failed in a row. So a wrong report from the follower can neither commit an entry nor
//! stop replication.

use crate::type_config::{AppendRequest, last_log_id};
use crate::types::LogId;

/// openraft stops bisecting once fewer entries than this are in question.
const BISECTED_MIN: u64 = 16;

#[derive(Debug, thiserror::Error)]
#[error("not sent: the follower reports that it has these entries")]
pub(crate) struct ProbeCutShort;

/// Tracks the appends to one follower.
#[derive(Debug, Default)]
pub(crate) struct LogProbe {
    /// Where the last append ended, unless it was cut.
    sent_up_to: Option<LogId>,
}

impl LogProbe {
    /// Call this before each append. `reported` is the follower's last log id, by its pings.
    pub(crate) fn check(
        &mut self,
        request: &AppendRequest,
        reported: Option<LogId>,
    ) -> Result<(), ProbeCutShort> {
        let previous_end = self.sent_up_to.take();
        let continues = previous_end.is_some() && previous_end == request.prev_log_id;
        let ends = request.entries.last().zip(reported);
        let has_many_more = ends.is_some_and(|(last, reported)| {
            reported.index.saturating_sub(last.log_id.index) >= BISECTED_MIN
        });
        if continues && has_many_more {
            return Err(ProbeCutShort);
        }
        self.sent_up_to = last_log_id(request);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{blank, log_id};
    use crate::type_config::heartbeat;
    use crate::types::Vote;

    #[test]
    fn only_a_continuation_far_below_the_followers_end_is_cut_and_never_twice() {
        let mut probe = LogProbe::default();
        let mut is_sent = |index: u64, reported: Option<u64>| {
            let mut request = heartbeat(Vote::new_committed(2, 1), Some(log_id(1, index - 1)));
            request.entries.push(blank(1, index));
            probe
                .check(&request, reported.map(|last| log_id(1, last)))
                .is_ok()
        };
        assert!(is_sent(500, Some(1_000)));
        assert!(!is_sent(501, Some(1_000)));
        assert!(is_sent(501, Some(1_000)), "the retry");
        assert!(is_sent(990, Some(1_000)), "the next step");
        assert!(is_sent(991, Some(1_000)), "near the end");
        assert!(is_sent(992, Some(900)), "the follower catches up");
        assert!(is_sent(993, None), "an older node reports nothing");
    }
}
