//! Batching at propose: commands that arrive while one batch is being committed form the next one.
//!
//! openraft appends one entry at a time and waits for its flush, so throughput comes from putting
//! many commands into one entry.
//!
//! `proposer/turns.rs` chooses the commands of each batch, and keeps their order.
//!
//! A caller gets `NotLeader` or `Overloaded` only if its command certainly took no effect. In any
//! case of doubt it gets `Unknown`, because the next leader may still commit the entry.

mod turns;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use epochd_consensus::{CommitError, Consensus, plant};
use epochd_machine::{Batch, Command, EncodedCommand, Leadership, Outcome};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};

pub use self::turns::Source;
use self::turns::{BATCH_WEIGHT_MAX, Queued, Turns};
use crate::monitoring::metrics::Metrics;
#[cfg(feature = "planted-bugs")]
use crate::planted;

/// A command that is not urgent waits this long for an urgent command to start a batch. After that,
/// it starts a batch itself.
const PATIENCE: Duration = Duration::from_millis(1);
/// On slow disks or links, a batch waits for the previous batch's callers to send their next
/// commands. Most callers do so at once. Without the wait, they would just miss this batch, and
/// have to wait for two commits. The wait lasts at most one commit's time divided by this number.
/// It is capped at the upper bound of `RETURN_WITHIN`, and skipped if it would be below the lower
/// bound.
const RETURN_PART: u32 = 4;
const RETURN_WITHIN: RangeInclusive<Duration> =
    Duration::from_micros(400)..=Duration::from_millis(20);

/// Whether a command starts a batch. Either way, commands keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// The command starts a batch at once.
    Now,
    /// The command waits up to `PATIENCE` for an urgent command to start a batch, and otherwise
    /// starts one itself. Its caller will have to wait anyway, and a batch for this command alone
    /// would delay the next command.
    WithNext,
}

/// Why a command was not applied, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead. The command certainly took no effect.
    #[error("this node does not lead")]
    NotLeader,
    /// The queue is full. The command certainly took no effect.
    #[error("too many requests are waiting")]
    Overloaded,
    /// The command may have taken effect, or may still do so.
    #[error("the write was not committed in time")]
    Unknown,
}

type ProposeResult = Result<Outcome, ProposeError>;

/// The channel to a command's caller. The command is committed even if its caller has gone.
type Caller = oneshot::Sender<ProposeResult>;

type QueuedCommand = Queued<Caller>;

/// The sending end of the proposer's queue.
#[derive(Debug, Clone)]
pub struct Proposer(Arc<SharedQueue>);

/// The receiving end. Dropping it refuses further commands.
#[derive(Debug)]
pub(crate) struct Proposals(Arc<SharedQueue>);

#[derive(Debug)]
struct SharedQueue {
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

#[derive(Debug)]
struct Waiting {
    turns: Turns<Caller>,
    /// Whether one of the commands starts a batch.
    is_urgent: bool,
    is_closed: bool,
}

impl Proposer {
    pub(crate) fn new() -> (Self, Proposals) {
        let queue = Arc::new(SharedQueue {
            waiting: Mutex::new(Waiting {
                turns: Turns::new(),
                is_urgent: false,
                is_closed: false,
            }),
            arrived: Notify::new(),
        });
        (Self(Arc::clone(&queue)), Proposals(queue))
    }

    /// Proposes a command that follows all queued ones: see [`Source::Node`].
    pub fn propose(&self, command: Command) -> impl Future<Output = ProposeResult> + use<> {
        self.propose_from(Source::Node, command, Urgency::Now)
    }

    /// Encodes a command, and queues it at once. The returned future completes when the command is
    /// committed and applied.
    pub fn propose_from(
        &self,
        source: Source,
        command: Command,
        urgency: Urgency,
    ) -> impl Future<Output = ProposeResult> + use<> {
        let queued = self.enqueue(source, (&command).into(), urgency);
        async move { queued?.await.unwrap_or(Err(ProposeError::Unknown)) }
    }

    fn enqueue(
        &self,
        source: Source,
        command: EncodedCommand,
        urgency: Urgency,
    ) -> Result<oneshot::Receiver<ProposeResult>, ProposeError> {
        let (caller, outcome) = oneshot::channel();
        let mut waiting = self.0.waiting.lock();
        if waiting.is_closed {
            return Err(ProposeError::NotLeader);
        }
        if !waiting.turns.has_room_for(source) {
            return Err(ProposeError::Overloaded);
        }
        waiting.turns.push(source, command, caller);
        waiting.is_urgent |= urgency == Urgency::Now;
        drop(waiting);
        self.0.arrived.notify_one();
        Ok(outcome)
    }
}

/// Returns how many calls of one connection are worth running at once. That is the connection's
/// share of the log entry in flight, plus its share of the next entry.
pub fn calls_worth_running(commit_time: Duration) -> usize {
    turns::usual_part(commit_time).saturating_mul(2)
}

impl Proposals {
    async fn until(&self, condition: impl Fn(&Waiting) -> bool) {
        while !condition(&self.0.waiting.lock()) {
            self.0.arrived.notified().await;
        }
    }

    /// Waits until there is a reason to start a batch.
    async fn until_due(&self) {
        self.until(|waiting| waiting.turns.len() > 0).await;
        let _patience_ended = timeout(PATIENCE, self.until(|waiting| waiting.is_urgent)).await;
        // Yield once, so that calls that arrived at the same time can join this batch.
        tokio::task::yield_now().await;
    }

    /// Takes the commands of the next batch, and also returns whether commands are left over.
    fn take_batch(&self, commit_time: Duration) -> (Vec<QueuedCommand>, bool) {
        let mut waiting = self.0.waiting.lock();
        let batch = waiting.turns.take_batch(Instant::now(), commit_time);
        // Leftover commands are urgent, because they have already waited for one batch.
        waiting.is_urgent = waiting.turns.len() > 0;
        (batch, waiting.is_urgent)
    }

    fn put_back(&self, voided: Vec<QueuedCommand>) {
        let mut waiting = self.0.waiting.lock();
        waiting.turns.put_back(voided);
        waiting.is_urgent = true;
    }

    /// Waits, for at most `within`, until `callers` more commands are queued.
    async fn await_return(&self, callers: usize, within: Duration) {
        let expected = (self.0.waiting.lock().turns.len() + callers).min(BATCH_WEIGHT_MAX);
        let returning = self.until(|waiting| waiting.turns.len() >= expected);
        let _all_are_back = timeout(within, returning).await;
    }
}

impl Drop for Proposals {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.lock();
        waiting.is_closed = true;
        waiting.turns = Turns::new();
    }
}

/// Commits one batch after another, forever.
pub(crate) async fn run(
    consensus: Consensus,
    serving: watch::Receiver<Option<Leadership>>,
    proposals: Proposals,
    metrics: Metrics,
) {
    loop {
        proposals.until_due().await;
        // During a leader transfer, let commands queue up. Their callers are told the new leader
        // afterwards.
        consensus.leadership_settled().await;
        let commit_time = consensus.least_commit_time();
        let (batch, has_more) = proposals.take_batch(commit_time);
        let Some(leadership) = *serving.borrow() else {
            for queued in batch {
                drop(queued.caller.send(Err(ProposeError::NotLeader)));
            }
            continue;
        };
        metrics.batch_commands.record(batch.len() as f64);
        let callers = batch.len();
        let voided = commit(&consensus, serving.clone(), leadership, batch).await;
        let within = commit_time / RETURN_PART;
        if !voided.is_empty() {
            proposals.put_back(voided);
        } else if !has_more && within >= *RETURN_WITHIN.start() {
            let within = within.min(*RETURN_WITHIN.end());
            proposals.await_return(callers, within).await;
        }
    }
}

/// Commits one batch and answers its callers. If the batch was void, returns it for another try.
async fn commit(
    consensus: &Consensus,
    mut serving: watch::Receiver<Option<Leadership>>,
    leadership: Leadership,
    queued: Vec<QueuedCommand>,
) -> Vec<QueuedCommand> {
    let queued = queued
        .into_iter()
        .map(|queued| (queued.command, queued.caller, queued.place));
    let (commands, mut callers, places): (Vec<_>, Vec<_>, Vec<_>) = queued.collect();
    let batch = Batch {
        leadership,
        wall_ms: consensus.time().known_ms(),
        commands,
    };
    let writing = async {
        plant!(GrantBeforeApply => return planted::answer_and_write(consensus, &batch, &mut callers).await);
        plant!(UnknownAsGranted => return planted::write_or_pretend(consensus, &batch).await);
        consensus.write(&batch).await
    };
    let written = tokio::select! {
        written = writing => written,
        // On a deposed leader a proposal can hang. The next leader may still commit it.
        _ = serving.wait_for(|serving| *serving != Some(leadership)) => Err(CommitError::Unknown),
    };
    // `error` goes to each caller whose command has no outcome.
    let (outcomes, error) = match written {
        Ok(Ok(outcomes)) => (outcomes, ProposeError::Unknown),
        Ok(Err(_foreign)) => {
            let voided = batch.commands.into_iter().zip(callers).zip(places);
            return voided
                .map(|((command, caller), place)| Queued {
                    command,
                    caller,
                    place,
                })
                .collect();
        }
        Err(CommitError::NotLeader) => (Vec::new(), ProposeError::NotLeader),
        Err(CommitError::Unknown) => (Vec::new(), ProposeError::Unknown),
    };
    let mut outcomes = outcomes.into_iter();
    for caller in callers.drain(..) {
        drop(caller.send(outcomes.next().ok_or(error)));
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use epoch_core::Scope;
    use epochd_machine::commands::Revoke;

    use super::*;

    fn command() -> Command {
        let scope = Scope::parse("s").unwrap();
        let epoch = None;
        let by = None;
        Revoke { scope, epoch, by }.into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_in_no_hurry_waits_for_the_next_one_but_not_forever() {
        let (proposer, proposals) = Proposer::new();
        let send = |urgency| drop(proposer.propose_from(Source::Node, command(), urgency));
        let next_batch = async || {
            proposals.until_due().await;
            proposals.take_batch(Duration::ZERO).0.len()
        };
        let later = async {
            send(Urgency::WithNext);
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            send(Urgency::Now);
        };
        assert_eq!(tokio::join!(next_batch(), later).0, 2);
        send(Urgency::WithNext);
        assert_eq!(next_batch().await, 1);
    }

    #[tokio::test]
    async fn no_caller_waits_for_a_proposer_that_has_stopped() {
        let (proposer, proposals) = Proposer::new();
        let queued = proposer.propose(command());
        drop(proposals);
        assert_eq!(queued.await, Err(ProposeError::Unknown));
        let later = proposer.propose(command());
        assert_eq!(later.await, Err(ProposeError::NotLeader));
    }
}
