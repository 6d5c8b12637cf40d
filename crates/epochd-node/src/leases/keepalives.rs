//! Batches keepalives: one leadership check confirms a batch, and one note replicates its renewals.

use std::sync::Arc;
use std::time::Duration;

use epoch_consensus::clock;
use epoch_machine::Leadership;
use tokio::sync::{mpsc, watch};

use super::note_sequence::SentNotes;
use super::renewal_notes;
use super::renewals::{RenewalTimes, SILENCE_MAX};
use crate::node::Node;
use crate::pacer::Pacer;
use crate::reads::leadership_checks::{CheckError, CheckSender, LeadershipChecks, check};

/// Under a steady load, keepalives that arrive within this time share a check.
const INTERVAL: Duration = Duration::from_millis(20);
/// This many cost more than their check, so waiting for more would save little.
const FULL_BATCH: usize = 512;
/// A note takes no more callers once it has this many renewals.
const NOTE_MAX: usize = 16_384;
/// Without keepalives the leader sends an empty note this often: well within [`SILENCE_MAX`].
const IDLE: Duration = Duration::from_millis(200);
const _: () = assert!(2 * IDLE.as_millis() <= SILENCE_MAX.as_millis());

impl LeadershipChecks<RenewalTimes> {
    /// Waits until a quorum has confirmed the leadership, in a round that began after this call, and
    /// a majority has noted these renewals.
    pub async fn confirm(&self, renewed: RenewalTimes) -> Result<Leadership, CheckError> {
        self.confirm_with(renewed).await
    }
}

/// Never returns.
pub(crate) async fn run(
    node: Arc<Node>,
    mut serving: watch::Receiver<Option<Leadership>>,
    mut queue: mpsc::Receiver<(RenewalTimes, CheckSender)>,
) {
    let mut asked = Vec::new();
    let mut sent = SentNotes::default();
    let mut pacer = Pacer::default();
    loop {
        tokio::select! {
            biased;
            _ = queue.recv_many(&mut asked, 1) => {}
            // A new leader sends its first note at once, because it may not last.
            _ = serving.changed() => {}
            () = clock::next_tick(IDLE) => {}
        }
        let mut count: usize = asked.iter().map(|(renewed, _)| renewed.len()).sum();
        while count < NOTE_MAX
            && let Ok(next) = queue.try_recv()
        {
            count += next.0.len().max(1);
            asked.push(next);
        }
        let (renewed, callers): (Vec<_>, Vec<_>) = asked.drain(..).unzip();
        let renewed = renewed.concat();
        let is_small = renewed.len() < FULL_BATCH;
        let renewed = epoch_consensus::plant!(RenewalsUnnoted, renewed => Vec::new());
        let result = confirm(&node, &serving, &mut sent, renewed, !callers.is_empty()).await;
        for caller in callers {
            // A caller that has gone away needs no answer.
            let _ = caller.send(result);
        }
        let pause = is_small.then(|| pacer.count(INTERVAL, clock::boot()));
        if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
            tokio::time::sleep(pause).await;
            if queue.len() <= 1 {
                // The pause has joined nothing: a lone caller is no load.
                pacer = Pacer::default();
            }
        }
    }
}

async fn confirm(
    node: &Arc<Node>,
    serving: &watch::Receiver<Option<Leadership>>,
    sent: &mut SentNotes,
    renewed: RenewalTimes,
    is_asked: bool,
) -> Result<Leadership, CheckError> {
    let leadership = (*serving.borrow()).ok_or(CheckError::NotLeader)?;
    let noting = async {
        let begun = clock::boot();
        let is_noted = renewal_notes::note(node, leadership, sent, renewed).await;
        node.consensus.on_renewals(leadership, begun, is_noted);
        is_noted
    };
    let checking = async {
        match is_asked {
            true => check(&node.consensus, serving).await,
            false => Ok(leadership),
        }
    };
    match tokio::join!(noting, checking) {
        (_, Err(error)) => Err(error),
        (_, Ok(confirmed)) if confirmed != leadership => Err(CheckError::NotLeader),
        (true, Ok(_)) => Ok(leadership),
        (false, Ok(_)) => Err(CheckError::NoQuorum),
    }
}
