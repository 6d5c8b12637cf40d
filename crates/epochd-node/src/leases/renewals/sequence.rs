//! Numbers the leader's updates, so that a follower can tell which of them it has.
//!
//! **Invariant: a follower has every update that the leader began within its [`CompleteSpan`],**
//! however messages are lost, delayed or reordered. A new leader uses such a follower's renewals in
//! place of those that another node forgot by restarting within the span. If the span claimed too
//! much, an acknowledged renewal could be overlooked, and its session expire early. Without spans,
//! that restart would count as a renewal of every session, dead ones too.
//!
//! A skipped number shows a gap, so the span begins after the last gap. The span's end is harder to
//! know: the latest update may have been delayed, and others may have been sent since. But if the
//! leader began update `n` after it had this follower's answer to `n - 1`, then all later updates
//! began after `n - 1` arrived here. So the arrival time of `n - 1` is the span's end, and only the
//! follower's clock is needed to measure it.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_core::NodeId;

/// An update's position in its leader's sequence.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpdateSequence {
    /// One more than that of the previous update.
    pub(crate) number: u64,
    /// Whether the leader had the receiver's answer to the previous update before it began this
    /// update.
    pub(crate) after_answer: bool,
}

/// The leader's latest update.
#[derive(Debug, Default)]
pub(crate) struct SentUpdates {
    number: u64,
    /// The nodes whose answers to this update have arrived.
    pub(crate) stored_by: BTreeSet<NodeId>,
}

impl SentUpdates {
    /// Begins the next update, and returns its sequence for each receiver.
    pub(super) fn begin(&mut self) -> impl Fn(NodeId) -> UpdateSequence + use<> {
        self.number += 1;
        let number = self.number;
        let answered = std::mem::take(&mut self.stored_by);
        move |peer| UpdateSequence {
            number,
            after_answer: answered.contains(&peer),
        }
    }
}

/// A node has every update that its source began between these times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompleteSpan {
    /// The span's start, never earlier than the true time. `None` means from the first update on.
    pub(crate) from: Option<Duration>,
    /// The span's end, never later than the true time.
    pub(crate) until: Duration,
}

impl CompleteSpan {
    /// The span that covers all time. It applies to the source itself, because the source has every
    /// update that it has sent.
    pub(crate) const ALL: Self = Self {
        from: None,
        until: Duration::MAX,
    };
}

/// Tracks which updates a follower has received from one source, starting with an update that had
/// the whole table.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedUpdates {
    /// The update with the highest number.
    latest: Option<UpdateArrival>,
    /// The latest gap, unless a whole update has closed it.
    gap: Option<SequenceGap>,
    /// The end of the complete span: any update after `latest` began after this time.
    until: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct UpdateArrival {
    number: u64,
    at: Duration,
}

#[derive(Debug, Clone, Copy)]
struct SequenceGap {
    /// The highest number that was skipped.
    skipped: u64,
    /// When the gap was noticed, at the arrival of a later update. The skipped updates began before
    /// that.
    noticed: Duration,
}

impl ReceivedUpdates {
    /// Records an update that arrives at `now`. A `whole` update contains the renewals of all
    /// earlier updates.
    pub(crate) fn record(&mut self, sequence: UpdateSequence, whole: bool, now: Duration) {
        let arrival = UpdateArrival {
            number: sequence.number,
            at: now,
        };
        let latest = *self.latest.get_or_insert(arrival);
        if sequence.number > latest.number {
            if sequence.number - latest.number > 1 {
                self.gap = Some(SequenceGap {
                    skipped: sequence.number - 1,
                    noticed: now,
                });
            } else if sequence.after_answer {
                // Use the previous arrival and not `now`: this update may have been delayed, and
                // later ones may have been acknowledged meanwhile.
                self.until = Some(latest.at);
            }
            self.latest = Some(arrival);
        }
        if whole {
            self.gap.take_if(|gap| gap.skipped <= sequence.number);
        }
    }

    /// Returns the span in which this node has every update. `None` until the leader has sent an
    /// update after receiving an answer from this node.
    pub(crate) fn complete(&self) -> Option<CompleteSpan> {
        Some(CompleteSpan {
            from: self.gap.map(|gap| gap.noticed),
            until: self.until?,
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::leases::test_values::ms;

    const FOLLOWER: NodeId = 2;

    #[test]
    fn a_whole_update_closes_only_the_gaps_before_it() {
        let mut received = ReceivedUpdates::default();
        let mut record = |number, whole, now| {
            let sequence = UpdateSequence {
                number,
                after_answer: true,
            };
            received.record(sequence, whole, ms(now));
            received.complete().map(|span| (span.from, span.until))
        };
        assert_eq!(record(7, true, 10), None);
        assert_eq!(record(8, false, 20), Some((None, ms(10))));
        assert_eq!(record(11, false, 30), Some((Some(ms(30)), ms(10))));
        assert_eq!(record(9, true, 40), Some((Some(ms(30)), ms(10))));
        assert_eq!(record(10, true, 50), Some((None, ms(10))));
        assert_eq!(record(12, false, 60), Some((None, ms(30))));
    }

    /// Sends updates over a link that drops, delays and reorders them, and returns whether the
    /// follower ever claims an update that it lacks. `bend` can alter an update's sequence to plant
    /// a bug. Its second argument is the number of updates that have arrived.
    fn claims_too_much(seed: u64, bend: fn(&mut UpdateSequence, u64)) -> bool {
        let mut random = StdRng::seed_from_u64(seed);
        let mut sent = SentUpdates::default();
        let mut received = ReceivedUpdates::default();
        let mut pending = Vec::new();
        let mut lacking = Vec::new();
        let mut arrived = 0;
        (1..200).map(ms).any(|now| {
            if pending.is_empty() || random.random_ratio(1, 3) {
                let sequence = sent.begin()(FOLLOWER);
                lacking.push((sequence.number, now));
                pending.extend(random.random_ratio(9, 10).then_some(sequence));
                return false;
            }
            let mut sequence = pending.remove(random.random_range(0..pending.len()));
            let whole = arrived == 0 || random.random_ratio(1, 10);
            lacking.retain(|(number, _)| match whole {
                true => *number > sequence.number,
                false => *number != sequence.number,
            });
            if sequence.number == sent.number {
                sent.stored_by.insert(FOLLOWER);
            }
            bend(&mut sequence, arrived);
            arrived += 1;
            received.record(sequence, whole, now);
            received
                .complete()
                .is_some_and(|CompleteSpan { from, until }| {
                    let mut begun = lacking.iter().map(|(_, begun)| *begun);
                    begun.any(|begun| from < Some(begun) && begun < until)
                })
        })
    }

    #[test]
    fn a_follower_never_claims_an_update_that_it_lacks() {
        let failing = |bend| (0..1_000).find(|seed| claims_too_much(*seed, bend));
        assert_eq!(failing(|_, _| {}), None);
        // Planted bugs: delays go unnoticed, and gaps go unnoticed.
        assert!(failing(|sequence, _| sequence.after_answer = true).is_some());
        assert!(failing(|sequence, arrived| sequence.number = arrived).is_some());
    }
}
