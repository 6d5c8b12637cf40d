//! Shared leadership checks: one check answers all callers that were waiting when it began.
//!
//! A caller never joins a check that is under way. The quorum may have answered before the caller
//! arrived, and elected another leader since. A read would then miss that leader's writes.

use epochd_consensus::Consensus;
use epochd_machine::Leadership;
use tokio::sync::{mpsc, oneshot, watch};

/// The most callers that may wait for a check.
const QUEUE_MAX: usize = 65_536;

/// Why leadership was not confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum CheckError {
    #[error("this node does not lead")]
    NotLeader,
    #[error("no quorum has confirmed this leader")]
    NoQuorum,
    #[error("too many requests are waiting")]
    Overloaded,
}

pub(crate) type CheckSender = oneshot::Sender<Result<Leadership, CheckError>>;

/// Queues callers for a leadership check. `T` is the data that each caller submits with its
/// request.
#[derive(Debug)]
pub struct LeadershipChecks<T>(mpsc::Sender<(T, CheckSender)>);

impl<T> LeadershipChecks<T> {
    pub(crate) fn new() -> (Self, mpsc::Receiver<(T, CheckSender)>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (Self(sender), receiver)
    }

    /// Waits until a quorum has confirmed the leadership, in a round that began after this call,
    /// and everything committed before is applied.
    pub(crate) async fn confirm_with(&self, request: T) -> Result<Leadership, CheckError> {
        let (caller, confirmed) = oneshot::channel();
        match self.0.try_send((request, caller)) {
            Ok(()) => confirmed.await.unwrap_or(Err(CheckError::NotLeader)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(CheckError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(CheckError::NotLeader),
        }
    }
}

impl LeadershipChecks<()> {
    /// The leadership check of a read.
    pub async fn confirm(&self) -> Result<Leadership, CheckError> {
        self.confirm_with(()).await
    }
}

/// Runs a check whenever callers wait. Never returns.
pub(crate) async fn run(
    consensus: Consensus,
    serving: watch::Receiver<Option<Leadership>>,
    mut queue: mpsc::Receiver<((), CheckSender)>,
) {
    loop {
        let Some(first) = queue.recv().await else {
            return std::future::pending().await;
        };
        let mut callers = vec![first];
        while let Ok(caller) = queue.try_recv() {
            callers.push(caller);
        }
        let result = check(&consensus, &serving).await;
        for ((), caller) in callers {
            // The caller may have gone away.
            let _ = caller.send(result);
        }
    }
}

pub(crate) async fn check(
    consensus: &Consensus,
    serving: &watch::Receiver<Option<Leadership>>,
) -> Result<Leadership, CheckError> {
    let leadership = (*serving.borrow()).ok_or(CheckError::NotLeader)?;
    let mut lost = serving.clone();
    let confirmed = tokio::select! {
        confirmed = consensus.check_leadership(leadership) => confirmed,
        _ = lost.wait_for(|serving| *serving != Some(leadership)) => {
            return Err(CheckError::NotLeader);
        }
    };
    match confirmed {
        true if *serving.borrow() == Some(leadership) => Ok(leadership),
        true => Err(CheckError::NotLeader),
        false => Err(CheckError::NoQuorum),
    }
}
