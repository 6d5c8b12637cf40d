//! Keepalives that have come together: one leadership check confirms them, and one message has the other
//! nodes note them.

use std::sync::Arc;
use std::time::Duration;

use epoch_machine::Leadership;
use tokio::sync::{mpsc, oneshot, watch};

use super::Node;
use super::checks::{Caller, CheckError, check};
use super::lease_notes;
use super::note_sequence::Sent;
use super::renewals::{Renewed, SILENCE_MAX};

/// Callers that wait at most.
const QUEUE_MAX: usize = 65_536;
/// Those that arrive within so long share a check.
const INTERVAL: Duration = Duration::from_millis(100);
/// A leader without keepalives says so this often: well within [`SILENCE_MAX`].
const IDLE: Duration = SILENCE_MAX.checked_div(2).expect("two is not zero");

/// The way in.
#[derive(Debug, Clone)]
pub(crate) struct Keepalives(mpsc::Sender<Asked>);

/// Renewals of one caller.
#[derive(Debug)]
pub(crate) struct Asked {
    renewed: Renewed,
    caller: Caller,
}

impl Keepalives {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Asked>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self(sender), receiver)
    }

    /// The leadership that a quorum has confirmed since this call began, and under which a majority has
    /// noted these renewals.
    pub(crate) async fn confirm(&self, renewed: Renewed) -> Result<Leadership, CheckError> {
        let (caller, confirmed) = oneshot::channel();
        match self.0.try_send(Asked { renewed, caller }) {
            Ok(()) => confirmed.await.unwrap_or(Err(CheckError::NotLeader)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(CheckError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(CheckError::NotLeader),
        }
    }
}

/// Never ends.
pub(super) async fn run(
    node: Arc<Node>,
    mut serving: watch::Receiver<Option<Leadership>>,
    mut queue: mpsc::Receiver<Asked>,
) {
    let mut asked = Vec::new();
    let mut sent = Sent::default();
    loop {
        tokio::select! {
            biased;
            _ = queue.recv_many(&mut asked, QUEUE_MAX) => {}
            // The others are told all at once: this leader may not last.
            _ = serving.changed() => {}
            () = tokio::time::sleep(IDLE) => {}
        }
        let begun = tokio::time::Instant::now();
        let mut renewed = Vec::new();
        let mut callers = Vec::with_capacity(asked.len());
        for mut one in asked.drain(..) {
            renewed.append(&mut one.renewed);
            callers.push(one.caller);
        }
        let result = confirm(&node, &serving, &mut sent, renewed, !callers.is_empty()).await;
        for caller in callers {
            // A caller that has gone away needs no answer.
            let _ = caller.send(result);
        }
        tokio::time::sleep_until(begun + INTERVAL).await;
    }
}

async fn confirm(
    node: &Arc<Node>,
    serving: &watch::Receiver<Option<Leadership>>,
    sent: &mut Sent,
    renewed: Renewed,
    is_asked: bool,
) -> Result<Leadership, CheckError> {
    let leadership = (*serving.borrow()).ok_or(CheckError::NotLeader)?;
    let noting = lease_notes::note(node, leadership, sent, renewed);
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
