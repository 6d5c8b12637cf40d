//! Compares the log with a model that keeps its entries in a vector.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogModel {
    pub(super) entries: Vec<(u64, Bytes)>,
    pub(super) purged: Option<Purged>,
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    /// The value of `committed` after reopening.
    committed_on_disk: Option<Bytes>,
}

/// One call of the log. Its index is given as a distance from the log's end, so that most calls
/// have an effect.
#[derive(Clone, Debug)]
pub(super) enum LogCall {
    /// Entries of these lengths.
    Append(Vec<usize>),
    Vote(u8),
    Truncate(u64),
    Purge(u64),
    PurgeBeyond(u64),
    Committed(u8),
    /// A step of the zero filler.
    Fill,
    /// A sync of the file `synced`.
    SyncMark,
    Reopen,
}

impl LogModel {
    pub(super) fn next(&self) -> u64 {
        let after_purge = self.purged.as_ref().map_or(0, |purged| purged.index + 1);
        self.entries
            .last()
            .map_or(after_purge, |(index, _)| index + 1)
    }

    fn first(&self) -> u64 {
        self.entries
            .first()
            .map_or(self.next(), |(index, _)| *index)
    }

    /// Updates the model to what the log should hold after `call`. A call that flushes also writes
    /// the committed mark.
    pub(super) fn apply(&mut self, call: &LogCall) {
        let next = self.next();
        match call {
            LogCall::Append(lens) => {
                let added = (next..).zip(lens).map(|(index, len)| entry(index, *len));
                self.entries.extend(added);
                self.flushed(!lens.is_empty());
            }
            LogCall::Vote(vote) => {
                self.vote = Some(Bytes::from(vec![*vote; usize::from(*vote)]));
                self.flushed(true);
            }
            LogCall::Truncate(back) => {
                let from = next.saturating_sub(*back).max(self.first());
                self.entries.retain(|(index, _)| *index < from);
                self.flushed(from < next);
            }
            LogCall::Purge(back) => {
                if let Some(index) = next.checked_sub(back + 1) {
                    self.purge(index);
                }
            }
            LogCall::PurgeBeyond(by) => self.purge(next + by),
            LogCall::Committed(committed) => {
                self.committed = Some(Bytes::from(vec![*committed]));
            }
            LogCall::Fill | LogCall::SyncMark => {}
            LogCall::Reopen => self.committed = self.committed_on_disk.clone(),
        }
    }

    fn purge(&mut self, index: u64) {
        if self.purged.as_ref().map(|purged| purged.index) < Some(index) {
            self.entries.retain(|(at, _)| *at > index);
            self.purged = Some(purged(index));
            self.flushed(true);
        }
    }

    fn flushed(&mut self, flushed: bool) {
        if flushed {
            self.committed_on_disk = self.committed.clone();
        }
    }

    /// Returns the states that a crash during `call` may leave. The call may have had no effect or
    /// its full effect, or it may have written only a new segment's head, which includes the
    /// committed mark.
    pub(super) fn after_crash_during(&self, call: &LogCall) -> Vec<Self> {
        let mut after = self.clone();
        after.apply(call);
        let mut rolled = self.clone();
        rolled.flushed(true);
        let mut outcomes = vec![self.clone(), rolled, after];
        for outcome in &mut outcomes {
            outcome.apply(&LogCall::Reopen);
        }
        outcomes.dedup();
        outcomes
    }

    /// Which of `outcomes` the log holds.
    pub(super) fn find<'a>(outcomes: &'a [Self], log: &Log) -> Result<&'a Self, String> {
        let found = outcomes
            .iter()
            .find(|model| model.difference(log).is_none());
        found.ok_or_else(|| {
            let differences = outcomes.iter().filter_map(|model| model.difference(log));
            format!("differs in {:?}", differences.collect::<Vec<_>>())
        })
    }

    /// Runs `call` on the log; `self` is the state before it.
    pub(super) fn run(&self, call: &LogCall, log: &mut Log) -> Result<(), LogWriteError> {
        let next = self.next();
        match call {
            LogCall::Append(lens) => {
                let added = (next..).zip(lens).map(|(index, len)| entry(index, *len));
                log.append(&added.collect::<Vec<_>>()).map(drop)
            }
            LogCall::Vote(vote) => log.save_vote(Bytes::from(vec![*vote; usize::from(*vote)])),
            LogCall::Truncate(back) => {
                log.truncate_from(next.saturating_sub(*back).max(self.first()))
            }
            LogCall::Purge(back) => match next.checked_sub(back + 1) {
                Some(index) => log.purge_to(index, purged(index).log_id).map(drop),
                None => Ok(()),
            },
            LogCall::PurgeBeyond(by) => log.purge_to(next + by, purged(next + by).log_id).map(drop),
            LogCall::Committed(committed) => log.save_committed(Bytes::from(vec![*committed])),
            LogCall::Fill => Ok(log.filler.fill().map(drop).during("fill", folder())?),
            LogCall::SyncMark => Ok(log.mark_syncer().sync().during("sync", folder())?),
            LogCall::Reopen => Ok(()),
        }
    }

    /// How the log differs from the model, if it does.
    pub(super) fn difference(&self, log: &Log) -> Option<&'static str> {
        let first = self.entries.first().map(|(index, _)| *index);
        let last = self.entries.last().map(|(index, _)| *index);
        let probes = [
            0,
            self.first(),
            self.first().midpoint(self.next()),
            self.next(),
        ];
        let counts_bytes_since = |from: u64| {
            let since = self.entries.iter().filter(|(index, _)| *index >= from);
            log.reader.bytes_since(from)
                == since.map(|(_, payload)| payload.len() as u64).sum::<u64>()
        };
        if log.reader.read(0..u64::MAX, u64::MAX).ok().as_ref() != Some(&self.entries) {
            Some("entries")
        } else if (log.reader.first_index(), log.last_index()) != (first, last) {
            Some("first or last index")
        } else if log.purged() != self.purged {
            Some("purge point")
        } else if log.vote() != self.vote {
            Some("vote")
        } else if log.committed() != self.committed {
            Some("committed")
        } else if !probes.into_iter().all(counts_bytes_since) {
            Some("bytes since an index")
        } else {
            None
        }
    }
}

fn call() -> impl Strategy<Value = LogCall> {
    prop_oneof![
        6 => vec(prop_oneof![0..40_usize, 300..1_500_usize], 0..5).prop_map(LogCall::Append),
        1 => any::<u8>().prop_map(LogCall::Vote),
        1 => (0..6_u64).prop_map(LogCall::Truncate),
        1 => (0..12_u64).prop_map(LogCall::Purge),
        1 => (0..3_u64).prop_map(LogCall::PurgeBeyond),
        1 => any::<u8>().prop_map(LogCall::Committed),
        1 => Just(LogCall::Fill),
        1 => Just(LogCall::Reopen),
    ]
}

proptest! {
    #[test]
    fn any_sequence_of_calls_matches_the_model(calls in vec(call(), 1..60)) {
        let (fs, mut log) = new_log();
        let mut model = LogModel::default();
        for call in &calls {
            model.run(call, &mut log).unwrap();
            model.apply(call);
            if matches!(call, LogCall::Reopen) {
                drop(log);
                log = open(&fs).unwrap();
            }
            prop_assert_eq!(model.difference(&log), None, "after {:?}", call);
        }
    }
}

/// Runs `calls` on a new log and on the model.
pub(super) fn run_all(calls: &[LogCall]) -> (SimFs, Log, LogModel) {
    let (fs, mut log) = new_log();
    let mut model = LogModel::default();
    for call in calls {
        model.run(call, &mut log).unwrap();
        model.apply(call);
    }
    (fs, log, model)
}

#[test]
fn the_model_finds_each_kind_of_difference() {
    use LogCall::{Append, Committed, Purge, Vote};
    let (_, log, model) = run_all(&[Append(vec![5; 4]), Purge(2), Vote(1), Committed(1)]);
    assert_eq!(model.difference(&log), None);
    let plant = |change: fn(&mut LogModel)| {
        let mut wrong = model.clone();
        change(&mut wrong);
        wrong.difference(&log)
    };
    assert_eq!(plant(|model| drop(model.entries.pop())), Some("entries"));
    assert_eq!(plant(|model| model.entries[0].1.clear()), Some("entries"));
    assert_eq!(plant(|model| model.purged = None), Some("purge point"));
    assert_eq!(plant(|model| model.vote = None), Some("vote"));
    assert_eq!(plant(|model| model.committed = None), Some("committed"));
}
