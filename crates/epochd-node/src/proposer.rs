//! Batching at propose: commands that arrive while one batch is being committed form the next one.
//!
//! openraft appends one entry at a time and waits for its flush, so throughput comes from putting
//! many commands into one entry.
//!
//! Commands enter the log in the order in which they were queued, so a batch that was void goes back
//! to the front. Otherwise a write could fall behind the removal of its credential (`access/gate.rs`).
//!
//! A caller gets `NotLeader` or `Overloaded` only if its command certainly took no effect. Every doubt
//! is `Unknown`, because the next leader may still commit the entry.

use std::ops::RangeInclusive;
use std::time::Duration;

use epoch_consensus::{CommitError, Consensus, plant};
use epoch_machine::{
    BATCH_BYTES_MAX, BATCH_HEAD_BYTES_MAX, Batch, Command, EncodedCommand, Leadership, Outcome,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::monitoring::metrics::Metrics;
#[cfg(feature = "planted-bugs")]
use crate::planted;

/// Most queued commands. More are refused at once, rather than after their callers have given up.
const QUEUE_MAX: usize = 16_384;
/// The commands of one batch [weigh](EncodedCommand::weight) at most this: offsets stay small, and applying
/// one batch stays short.
const BATCH_WEIGHT_MAX: usize = 4_096;

/// How long commands that are in no hurry wait for one that is.
const PATIENCE: Duration = Duration::from_millis(1);
/// On slow disks or links, a batch waits for the callers of the last one: at most for this part of a
/// commit's time, and within these bounds. Most send their next command at once, and would otherwise
/// miss this batch and wait for two.
const RETURN_PART: u32 = 4;
const RETURN_WITHIN: RangeInclusive<Duration> =
    Duration::from_micros(400)..=Duration::from_millis(20);

/// Whether a command starts a batch. Either way, commands keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// It starts one.
    Now,
    /// Its caller will have to wait anyway, and a batch of its own would delay the next command.
    WithNext,
}

/// Why a command was not applied, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// It certainly took no effect.
    #[error("this node does not lead")]
    NotLeader,
    /// It certainly took no effect.
    #[error("too many requests are waiting")]
    Overloaded,
    /// It may still take effect.
    #[error("the write was not committed in time")]
    Unknown,
}

type ProposeResult = Result<Outcome, ProposeError>;

/// The channel to a command's caller. The caller may be gone; the command still counts.
type Caller = oneshot::Sender<ProposeResult>;

pub(crate) type QueuedCommand = (EncodedCommand, Caller, Urgency);

/// The sending end of the proposer's queue.
#[derive(Debug, Clone)]
pub struct Proposer(mpsc::Sender<QueuedCommand>);

impl Proposer {
    pub(crate) fn new() -> (Self, mpsc::Receiver<QueuedCommand>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self(sender), receiver)
    }

    /// Encodes a command, and queues it at once. The result waits until it is committed and applied.
    pub fn propose(
        &self,
        command: Command,
        urgency: Urgency,
    ) -> impl Future<Output = ProposeResult> + use<> {
        let (caller, outcome) = oneshot::channel();
        let queued = self.0.try_send(((&command).into(), caller, urgency));
        let queued = queued.map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ProposeError::NotLeader,
        });
        async move {
            queued?;
            outcome.await.unwrap_or(Err(ProposeError::Unknown))
        }
    }
}

/// Commits one batch after another, forever.
pub(crate) async fn run(
    consensus: Consensus,
    serving: watch::Receiver<Option<Leadership>>,
    mut queue: mpsc::Receiver<QueuedCommand>,
    metrics: Metrics,
) {
    // Commands that did not fit into the previous batch, were voided with it, or came just after it.
    let mut left = Vec::new();
    loop {
        wait_for_commands(&mut left, &mut queue).await;
        // During a leader transfer commands queue up. Afterwards their callers learn the new leader.
        consensus.leadership_settled().await;
        let batch = gather(&mut left, &mut queue);
        let Some(leadership) = *serving.borrow() else {
            for (_, caller, _) in batch {
                drop(caller.send(Err(ProposeError::NotLeader)));
            }
            continue;
        };
        metrics.batch_commands.record(batch.len() as f64);
        let callers = batch.len();
        let voided = commit(&consensus, serving.clone(), leadership, batch).await;
        left.splice(0..0, voided);
        let within = consensus.least_commit_time() / RETURN_PART;
        if left.is_empty() && within >= *RETURN_WITHIN.start() {
            let expected = (queue.len() + callers).min(BATCH_WEIGHT_MAX);
            let returning = async {
                while left.len() < expected && queue.recv_many(&mut left, expected).await > 0 {}
            };
            let _all_are_back = timeout(within.min(*RETURN_WITHIN.end()), returning).await;
        }
    }
}

/// Adds to `commands` until there is a reason to start a batch.
async fn wait_for_commands(
    commands: &mut Vec<QueuedCommand>,
    queue: &mut mpsc::Receiver<QueuedCommand>,
) {
    if commands.is_empty() && queue.recv_many(commands, 1).await == 0 {
        return std::future::pending().await;
    }
    let urgent = async {
        let mut is_urgent = commands.iter().any(|queued| queued.2 == Urgency::Now);
        while !is_urgent && let Some(next) = queue.recv().await {
            is_urgent = next.2 == Urgency::Now;
            commands.push(next);
        }
    };
    let _patience_ended = timeout(PATIENCE, urgent).await;
    // Calls that arrived at the same time belong in this batch.
    tokio::task::yield_now().await;
}

/// Takes what fits into one batch from `left`, then from `queue`. The rest stays in `left`.
fn gather(
    left: &mut Vec<QueuedCommand>,
    queue: &mut mpsc::Receiver<QueuedCommand>,
) -> Vec<QueuedCommand> {
    let mut room = BATCH_BYTES_MAX - BATCH_HEAD_BYTES_MAX;
    let mut batch = Vec::new();
    let mut weight = 0;
    let mut earlier = std::mem::take(left).into_iter();
    while weight < BATCH_WEIGHT_MAX {
        let Some(next) = earlier.next().or_else(|| queue.try_recv().ok()) else {
            break;
        };
        // A single command is always far below the bound.
        if next.0.size() > room && !batch.is_empty() {
            left.push(next);
            break;
        }
        room = room.saturating_sub(next.0.size());
        weight += next.0.weight();
        batch.push(next);
    }
    left.extend(earlier);
    batch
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
        .map(|(command, caller, _)| (command, caller));
    let (commands, mut callers): (Vec<_>, Vec<_>) = queued.unzip();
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
    // A caller for whom there is no outcome gets the error.
    let (outcomes, error) = match written {
        Ok(Ok(outcomes)) => (outcomes, ProposeError::Unknown),
        Ok(Err(_foreign)) => {
            let voided = batch.commands.into_iter().zip(callers);
            return voided
                .map(|(command, caller)| (command, caller, Urgency::Now))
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
    use epoch_machine::commands::Revoke;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_command_in_no_hurry_waits_for_the_next_one_but_not_forever() {
        let (proposer, mut queue) = Proposer::new();
        let scope = Scope::parse("s").unwrap();
        let epoch = None;
        let by = None;
        let command = EncodedCommand::from(&Revoke { scope, epoch, by }.into());
        let send = |urgency| {
            let queued = (command.clone(), oneshot::channel().0, urgency);
            proposer.0.try_send(queued).unwrap();
        };
        let later = async {
            send(Urgency::WithNext);
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            send(Urgency::Now);
            send(Urgency::WithNext);
        };
        let mut first = Vec::new();
        let mut second = Vec::new();
        tokio::join!(wait_for_commands(&mut first, &mut queue), later);
        let urgencies: Vec<_> = first.iter().map(|(.., urgency)| *urgency).collect();
        assert_eq!(urgencies, [Urgency::WithNext, Urgency::Now]);
        wait_for_commands(&mut second, &mut queue).await;
        assert_eq!(second.len(), 1);
    }

    #[test]
    fn a_batch_stays_within_its_bytes_and_nothing_is_left_out() {
        let (proposer, mut queue) = Proposer::new();
        let scope = Scope::parse(&"s".repeat(512)).unwrap();
        let epoch = None;
        let by = None;
        let command = EncodedCommand::from(&Revoke { scope, epoch, by }.into());
        for _ in 0..2_000 {
            proposer
                .0
                .try_send((command.clone(), oneshot::channel().0, Urgency::Now))
                .unwrap();
        }
        let mut left = Vec::new();
        let counts = [(); 5].map(|()| gather(&mut left, &mut queue).len());
        let full = (BATCH_BYTES_MAX - BATCH_HEAD_BYTES_MAX) / command.size();
        assert_eq!(counts, [full, full, full, 2_000 - 3 * full, 0]);
    }
}
