//! Tracks which of a leader's notes (messages with renewals) a follower has received.
//!
//! A restarted node has forgotten the renewals that it noted. A follower that received every note
//! sent before that restart has them all, so a new leader need not assume that every session was
//! renewed then.

use std::collections::BTreeSet;
use std::time::Duration;

use epoch_core::NodeId;

/// A note's position in its leader's sequence.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NoteSequence {
    /// One more than that of the previous note.
    pub(crate) number: u64,
    /// The leader had the receiver's answer to the previous note before it began this one.
    pub(crate) after_answer: bool,
}

/// The leader's latest note.
#[derive(Debug, Default)]
pub(crate) struct SentNotes {
    number: u64,
    /// The nodes whose answers to it have arrived.
    pub(crate) noted_by: BTreeSet<NodeId>,
}

impl SentNotes {
    /// Begins the next note, and returns its sequence for each receiver.
    pub(crate) fn begin(&mut self) -> impl Fn(NodeId) -> NoteSequence + use<> {
        self.number += 1;
        let (number, answered) = (self.number, std::mem::take(&mut self.noted_by));
        move |peer| NoteSequence {
            number,
            after_answer: answered.contains(&peer),
        }
    }
}

/// A node has every note that its source began between these times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompleteSpan {
    /// Never earlier than the true time. `None` means from the first note on.
    pub(crate) from: Option<Duration>,
    /// Never later than the true time.
    pub(crate) until: Duration,
}

impl CompleteSpan {
    /// What the source itself has.
    pub(crate) const ALL: Self = Self {
        from: None,
        until: Duration::MAX,
    };
}

/// The notes that a follower has received from one source, starting with a whole one.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedNotes {
    /// The highest number, and when that note arrived.
    latest: Option<(u64, Duration)>,
    /// The highest number that was skipped, and when a later note arrived.
    gap: Option<(u64, Duration)>,
    /// Notes after the latest began after this time.
    until: Option<Duration>,
}

impl ReceivedNotes {
    /// Records a note that arrives at `now`. A `whole` one includes all before it.
    pub(crate) fn record(&mut self, sequence: NoteSequence, whole: bool, now: Duration) {
        let (latest, arrived) = *self.latest.get_or_insert((sequence.number, now));
        if sequence.number > latest {
            if sequence.number - latest > 1 {
                self.gap = Some((sequence.number - 1, now));
            } else if sequence.after_answer {
                // Not `now`: this note may have been delayed, and later ones acknowledged
                // meanwhile.
                self.until = Some(arrived);
            }
            self.latest = Some((sequence.number, now));
        }
        if whole {
            self.gap.take_if(|(skipped, _)| *skipped <= sequence.number);
        }
    }

    /// `None` until a note has followed an answer of this node.
    pub(crate) fn complete(&self) -> Option<CompleteSpan> {
        Some(CompleteSpan {
            from: self.gap.map(|(_, at)| at),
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
    fn a_whole_note_closes_only_the_gaps_before_it() {
        let mut received = ReceivedNotes::default();
        let mut record = |number, whole, now| {
            let sequence = NoteSequence {
                number,
                after_answer: true,
            };
            received.record(sequence, whole, ms(now));
            received.complete().map(|it| (it.from, it.until))
        };
        assert_eq!(record(7, true, 10), None);
        assert_eq!(record(8, false, 20), Some((None, ms(10))));
        assert_eq!(record(11, false, 30), Some((Some(ms(30)), ms(10))));
        assert_eq!(record(9, true, 40), Some((Some(ms(30)), ms(10))));
        assert_eq!(record(10, true, 50), Some((None, ms(10))));
        assert_eq!(record(12, false, 60), Some((None, ms(30))));
    }

    /// Sends notes over a link that drops, delays and reorders them, and returns whether the
    /// follower ever claims a note that it lacks. `bend` plants a bug, given how many notes have
    /// arrived.
    fn claims_too_much(seed: u64, bend: fn(&mut NoteSequence, u64)) -> bool {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut sent, mut received) = (SentNotes::default(), ReceivedNotes::default());
        let (mut pending, mut lacking) = (Vec::new(), Vec::new());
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
                sent.noted_by.insert(FOLLOWER);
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
    fn a_follower_never_claims_a_note_that_it_lacks() {
        let failing = |bend| (0..1_000).find(|seed| claims_too_much(*seed, bend));
        assert_eq!(failing(|_, _| {}), None);
        // Planted bugs: delays go unnoticed, and gaps go unnoticed.
        assert!(failing(|sequence, _| sequence.after_answer = true).is_some());
        assert!(failing(|sequence, arrived| sequence.number = arrived).is_some());
    }
}
