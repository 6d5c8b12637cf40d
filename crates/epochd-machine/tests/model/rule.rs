//! This file lists the safety rules that the tests remove one at a time, with the text that
//! describes each rule in the generated document.

/// One rule of the design.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SafetyRule {
    ClockStamp,
    QuietVotes,
    QuietAcknowledgements,
    Silence,
    StepDown,
    VoteLimit,
    RowDrop,
    LeadershipStamp,
    Incarnation,
}

impl SafetyRule {
    pub(crate) const ALL: [Self; 9] = [
        Self::ClockStamp,
        Self::QuietVotes,
        Self::QuietAcknowledgements,
        Self::Silence,
        Self::StepDown,
        Self::VoteLimit,
        Self::RowDrop,
        Self::LeadershipStamp,
        Self::Incarnation,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ClockStamp => "the clock stamp",
            Self::QuietVotes => "the quiet second on votes",
            Self::QuietAcknowledgements => "the quiet second on acknowledgements",
            Self::Silence => "the silence of a leader without a quorum",
            Self::StepDown => "the end of a silent leadership",
            Self::VoteLimit => "the time limit of a vote",
            Self::RowDrop => "the condition for forgetting a row",
            Self::LeadershipStamp => "the leader id on a batch",
            Self::Incarnation => "the incarnation in the fence",
        }
    }

    /// Describes where the rule is in the code, and what happens without it.
    pub(crate) fn removed(self) -> &'static str {
        match self {
            Self::ClockStamp => {
                "`Batch::wall_ms` is always 0, so that `epoch_rule::next` gives the last epoch plus 1"
            }
            Self::QuietVotes => {
                "A process votes and campaigns as soon as it has started, without waiting for `QUIET`"
            }
            Self::QuietAcknowledgements => {
                "A process acknowledges appends as soon as it has started, without waiting for `QUIET`"
            }
            Self::Silence => {
                "`Protocol::may_lead` lets a leader keep sending after `SILENCE_AFTER`"
            }
            Self::StepDown => {
                "A leader that has fallen silent does not `step_down`, and counts answers to what it \
                 sent before"
            }
            Self::VoteLimit => {
                "A vote counts however late it arrives, not only within `VOTE_COUNTS_FOR`"
            }
            Self::RowDrop => {
                "The row of a free scope is dropped at once, whatever `epoch_rule::forgettable` says"
            }
            Self::LeadershipStamp => {
                "`apply` does not compare `Batch::leadership` with that of the log entry"
            }
            Self::Incarnation => {
                "A restored cluster keeps the incarnation of its backup, so that `Fence` \
                 compares epochs alone"
            }
        }
    }
}
