//! The gate: the one path of every write, whatever its protocol.
//!
//! **Invariant:** a call is sent only after the ledger has committed it as open, and it stays open
//! until its outcome is known. The ledger admits no call of a higher epoch while one is open.
//!
//! The upstream cannot compare epochs, so comparing them here and then forwarding is not enough. A
//! replaced holder's call could pass the comparison, be delayed, and take effect after its
//! successor's. And if the gateway crashed with an unrecorded call under way, the caller's retry
//! would repeat the effect.
//!
//! A write takes these steps:
//!
//! 1. `verify.rs` checks the certificate, the scope's prefix and the proof of possession.
//! 2. `admission.rs` asks the ledger to compare the epoch, raise the fence and record the call, in
//!    one commit. The result is a [`Permit`], a replay of a stored answer, or a refusal.
//! 3. The protocol's `send` function uses the permit, once. Only an upstream that honours
//!    idempotency keys can get a call again (`resend.rs`).
//! 4. `forward.rs` renews the call's lease meanwhile, and commits the outcome: done, failed,
//!    not done, or in doubt. A call in doubt is still open.
//!
//! The steps run in a task of their own, so a caller that disconnects cannot stop them halfway.

mod action;
mod admission;
mod barrier;
mod bundles;
mod caller;
mod forward;
mod permit;
#[cfg(feature = "planted-bugs")]
pub(crate) mod planted;
mod readiness;
mod refusals;
mod resend;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Reason, error_chain};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

pub(crate) use self::action::{Action, Credentials, Passed, Proof, Replay, Target};
use self::admission::Admission;
use self::barrier::Readers;
pub(crate) use self::barrier::task_mark;
use self::caller::Caller;
pub(crate) use self::permit::{Ending, Failure, Permit, Sent};
use self::readiness::LastProbe;
pub(crate) use self::resend::{SETTLED_BY_RESENDING, SETTLED_BY_RESENDING_4};
use crate::cluster::{Cluster, RemoteCluster};
use crate::ledger::Ledger;
use crate::refusal::{Refusal, Result};
use crate::settings::Settings;

/// How long a drain waits for an unavailable ledger.
const LAST_OUTCOMES_WITHIN: Duration = Duration::from_secs(10);

/// Each process has one gate. Fences and calls are stored in the ledger, so several gateways can
/// share them.
pub(crate) struct Gate {
    pub(crate) ledger: Ledger,
    cluster: Box<dyn Cluster>,
    last_probe: LastProbe,
    readers: Readers,
    /// Tracks the actions that have no result yet. A drain closes the tracker.
    running: TaskTracker,
    /// The outcomes that are not stored yet.
    unstored: TaskTracker,
}

impl Gate {
    pub(crate) async fn open(settings: &Settings) -> anyhow::Result<Arc<Self>> {
        // Connecting comes last, so that no trust file is written beside a ledger that is missing.
        let connecting = RemoteCluster::prepare(settings)?;
        let ledger = Ledger::open(settings, true).await?;
        #[cfg(feature = "planted-bugs")]
        planted::forget_doubts(&ledger).await?;
        let cluster = connecting.await?;
        let client = cluster.client.clone();
        let gate = Self::new(ledger, cluster);
        tokio::spawn(bundles::deliver(Arc::downgrade(&gate), client));
        Ok(gate)
    }

    pub(crate) fn new(ledger: Ledger, cluster: impl Cluster + 'static) -> Arc<Self> {
        Arc::new(Self {
            ledger,
            cluster: Box::new(cluster),
            last_probe: LastProbe::default(),
            readers: Readers::default(),
            running: TaskTracker::new(),
            unstored: TaskTracker::new(),
        })
    }

    /// Continues under other pins of the same cluster.
    pub(crate) async fn repin(&self, pins: epoch_core::Pins) -> anyhow::Result<()> {
        self.cluster.repin(pins).await
    }

    /// Runs `send` at most once, and only after the ledger has committed the call. If this future
    /// is dropped, a call that has begun goes on to its end.
    pub(crate) async fn pass<A, F>(
        self: Arc<Self>,
        action: Action,
        send: impl FnOnce(Permit) -> F + Send + 'static,
    ) -> Result<Passed<A>>
    where
        A: Send + 'static,
        F: Future<Output = Sent<A>> + Send + 'static,
    {
        #[cfg(feature = "planted-bugs")]
        let send = planted::forward_early(&action, send);
        let work = async move |gate: Arc<Self>, caller: Caller<A>| {
            let admission = gate.admit(&action, || caller.has_left()).await;
            match admission {
                Ok(Admission::Forward(permit)) => {
                    let call = permit.call;
                    gate.forward(&action, call, send(permit), caller).await;
                }
                Ok(Admission::TakeOver(_)) => {
                    unreachable!("such an action goes to `pass_idempotent`")
                }
                Ok(Admission::Settled(passed)) => caller.reply(Ok(passed)),
                Err(refusal) => caller.reply(Err(refusal)),
            }
        };
        self.detached(work).await
    }

    /// Runs `work` in a task of its own, and returns its reply.
    async fn detached<A, F>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>, Caller<A>) -> F,
    ) -> Result<Passed<A>>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (caller, reply) = Caller::new(self.running.token());
        tokio::spawn(work(Arc::clone(self), caller));
        let ended = |_| Refusal::because(Reason::Internal, "the call's task has ended");
        reply.await.map_err(ended)?
    }

    /// Stops admitting actions, and waits until every call has its outcome or is in doubt.
    pub(crate) async fn drain(&self) {
        self.running.close();
        self.running.wait().await;
        self.unstored.close();
        let stored = timeout(LAST_OUTCOMES_WITHIN, self.unstored.wait()).await;
        if stored.is_err() {
            tracing::error!("some outcomes are not stored, so their calls stay in doubt");
        } else if let Ledger::Sqlite(committer) = &self.ledger
            && let Err(error) = committer.merge_wal().await
        {
            tracing::warn!(
                "the ledger's -wal file is still needed: {}",
                error_chain(&error)
            );
        }
    }
}
