//! Limits how much data a new leader sends while it finds out how far a follower's log matches.
//!
//! openraft bisects the log, and each step sends a fixed number of entries, however large they are.
//! With large entries, a new leader would resend hundreds of MiB that the follower already has, and
//! commit nothing for seconds. The answer to a step's first append is all that the search needs. So
//! this module fails the step's second append without sending it, and openraft goes on to the next
//! step.
//!
//! The first append can still carry a MiB, which takes a second at 10 Mbit/s. So that append omits the
//! entries that the follower already has according to its pings, and names the last omitted entry as
//! the previous entry. If the follower accepts that append, Raft's log matching property shows that it
//! has all the omitted entries. If the follower rejects that append, it is sent again with all its
//! entries.
//!
//! Invariant: what a ping reports can make this module fail or shorten an append, but never makes an
//! entry count as acknowledged. This module also never fails two appends in a row. So a wrong report
//! from the follower can neither commit an entry nor stop replication.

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
    /// The last log id of the previous append; `None` if that append was failed without being sent.
    sent_up_to: Option<LogId>,
}

impl LogProbe {
    /// Decides whether to fail an append without sending it. Call this before each append.
    /// `reported` is the follower's last log id, according to its pings.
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

/// Returns `request` without the entries that a log ending at `reported` probably has already.
/// Returns `None` if there are no such entries.
pub(crate) fn shortened(request: &AppendRequest, reported: Option<LogId>) -> Option<AppendRequest> {
    let reported = reported?;
    let known = request
        .entries
        .partition_point(|entry| entry.log_id <= reported && entry.log_id.index <= reported.index);
    let (known, new) = request.entries.split_at(known);
    Some(AppendRequest {
        vote: request.vote,
        prev_log_id: Some(known.last()?.log_id),
        entries: new.to_vec(),
        leader_commit: request.leader_commit,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{blank, log_id};
    use crate::type_config::heartbeat;
    use crate::types::Vote;

    #[test]
    fn a_shortened_append_begins_after_the_followers_log_and_keeps_its_end() {
        let mut request = heartbeat(Vote::new_committed(3, 1), Some(log_id(1, 4)));
        request.entries = vec![blank(1, 5), blank(1, 6), blank(3, 7)];
        for (reported, previous) in [
            (log_id(1, 4), None),
            (log_id(1, 5), Some(5)),
            (log_id(2, 5), Some(5)),
            (log_id(1, 9), Some(6)),
            (log_id(3, 9), Some(7)),
        ] {
            let short = shortened(&request, Some(reported));
            let begins_after = short.as_ref().and_then(|short| short.prev_log_id);
            assert_eq!(begins_after.map(|id| id.index), previous, "{reported}");
            assert!(short.is_none_or(|short| last_log_id(&short) == last_log_id(&request)));
        }
    }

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
        assert!(is_sent(993, None), "the follower has reported nothing");
    }
}
