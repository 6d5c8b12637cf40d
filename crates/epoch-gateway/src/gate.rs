//! The one way of every write: compare, record, forward, record. It knows no protocol.
//!
//! Nothing is sent unless the ledger has it as an open call, and a call stays open until its
//! outcome is known. Otherwise a successor could overtake it, or a retry repeat it.

mod action;
mod admission;
mod barrier;
mod readiness;
mod resend;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::Reason;
use epoch_guard::ledger::{CALL_LEASE_MS, Entry, Finish, Outcome, RefusalRecord};
use metrics::{counter, histogram};
use tokio::sync::{Mutex, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use uuid::Uuid;

pub(crate) use self::action::{Action, Credentials, Failure, Passed, Permit, Proof, Sent, Target};
use self::admission::Admission;
use self::readiness::LastProbe;
pub(crate) use self::resend::SETTLED_BY_RESENDING;
use crate::clock::{uptime, wall_ms};
use crate::cluster::{Cluster, RemoteCluster};
use crate::ledger::Ledger;
use crate::refusal::{Refusal, Result};
use crate::settings::Settings;

/// Several renewals can fail before a call's lease ends.
const RENEW_EVERY: Duration = Duration::from_millis(CALL_LEASE_MS / 5);
/// How long a late answer can still end a doubt, and how long a late commit is looked for.
const LINGER: Duration = Duration::from_secs(300);
/// How long a drain waits for a ledger that is away.
const LAST_OUTCOMES_WITHIN: Duration = Duration::from_secs(10);

pub(crate) struct Gate {
    pub(crate) ledger: Ledger,
    cluster: Box<dyn Cluster>,
    last_probe: LastProbe,
    /// The last certificate whose barrier was raised for a read.
    admitted_reader: Mutex<Option<String>>,
    /// The actions that have no result yet. It is closed by a drain.
    running: TaskTracker,
    /// The outcomes that are not stored yet.
    unstored: TaskTracker,
}

/// Who waits for an action's result.
struct Caller<A> {
    result: oneshot::Sender<Result<Passed<A>>>,
    /// It is released after the reply, so that a drain waits for that.
    _running: TaskTrackerToken,
}

impl<A> Caller<A> {
    fn has_left(&self) -> bool {
        self.result.is_closed()
    }

    fn reply(self, result: Result<Passed<A>>) {
        drop(self.result.send(result));
    }
}

impl Gate {
    pub(crate) async fn open(settings: &Settings) -> anyhow::Result<Arc<Self>> {
        let connecting = RemoteCluster::prepare(settings)?;
        let ledger = Ledger::open(settings, true).await?;
        #[cfg(feature = "planted-bugs")]
        crate::planted::forget_doubts(&ledger).await?;
        Ok(Self::new(ledger, connecting.await?))
    }

    pub(crate) fn new(ledger: Ledger, cluster: impl Cluster + 'static) -> Arc<Self> {
        Arc::new(Self {
            ledger,
            cluster: Box::new(cluster),
            last_probe: LastProbe::default(),
            admitted_reader: Mutex::default(),
            running: TaskTracker::new(),
            unstored: TaskTracker::new(),
        })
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
        let send = crate::planted::forward_early(&action, send);
        let work = async move |gate: Arc<Self>, caller: Caller<A>| match gate
            .admit(&action, || caller.has_left())
            .await
        {
            Ok(Admission::Forward(permit)) => {
                gate.forward(&action, permit.call, send(permit), caller)
                    .await;
            }
            Ok(Admission::TakeOver(_)) => unreachable!("such an action goes to `pass_idempotent`"),
            Ok(Admission::Settled(passed)) => caller.reply(Ok(passed)),
            Err(refusal) => caller.reply(Err(refusal)),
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
        let (result, reply) = oneshot::channel();
        let caller = Caller {
            result,
            _running: self.running.token(),
        };
        tokio::spawn(work(Arc::clone(self), caller));
        let ended = |_| Refusal::because(Reason::Internal, "the call's task has ended");
        reply.await.map_err(ended)?
    }

    /// Keeps the call in flight while `sending` runs, and records its outcome. After the time-out,
    /// the call is in doubt, but `sending` goes on and can still end that.
    async fn forward<A>(
        self: &Arc<Self>,
        action: &Action,
        call: Uuid,
        sending: impl Future<Output = Sent<A>>,
        caller: Caller<A>,
    ) {
        let started = uptime();
        let mut sending = pin!(sending);
        let in_time = tokio::select! {
            biased;
            sent = &mut sending => Some(sent),
            _ = timeout(action.timeout, self.keep_in_flight(call)) => None,
        };
        histogram!("epoch_gateway_upstream_seconds").record(uptime() - started);
        if let Some(sent) = in_time {
            return caller.reply(self.record(call, sent).await);
        }
        let answer = if action.idempotent_for.is_some() {
            "final answer"
        } else {
            "answer"
        };
        let cause = format!("the upstream gave no {answer} within {:?}", action.timeout);
        caller.reply(self.record(call, Err(Failure::Lost(cause))).await);
        if let Ok(late) = timeout(action.idempotent_for.unwrap_or(LINGER), sending).await {
            drop(self.record(call, late).await);
        }
    }

    /// Never returns.
    async fn keep_in_flight(&self, call: Uuid) {
        loop {
            sleep(RENEW_EVERY).await;
            if let Err(error) = self.ledger.renew(call).await {
                tracing::warn!(%call, "the call cannot be renewed: {error:#}");
            }
        }
    }

    /// Commits the outcome, and returns what the caller gets.
    async fn record<A>(self: &Arc<Self>, call: Uuid, sent: Sent<A>) -> Result<Passed<A>> {
        let (answer, outcome) = match sent {
            Ok((answer, outcome)) => (Ok(answer), outcome),
            Err(Failure::NotSent(cause)) => {
                tracing::warn!(%call, cause, "a call was not forwarded");
                (Err(Refusal::not_forwarded(cause)), Outcome::NotDone)
            }
            Err(Failure::Lost(cause)) => {
                let state = format!("may have taken effect: {cause}");
                let refusal = Refusal::open_call(Reason::CallInDoubt, call, state);
                (Err(refusal), Outcome::InDoubt(cause))
            }
        };
        let result = match &outcome {
            Outcome::Done(_) => "done",
            Outcome::NotDone => "not_done",
            Outcome::InDoubt(cause) => {
                tracing::warn!(%call, cause, "a call is in doubt");
                "in_doubt"
            }
        };
        counter!("epoch_gateway_writes_total", "result" => result).increment(1);
        let finished = self.finish(call, outcome.clone()).await;
        let revision = finished.unwrap_or_else(|error| {
            tracing::error!(%call, result, "the outcome is not stored yet: {error:#}");
            self.finish_later(call, outcome);
            None
        });
        Ok(Passed::Answered {
            answer: answer?,
            revision,
        })
    }

    /// Returns the scope's revision, unless the call was resolved before.
    async fn finish(&self, call: Uuid, outcome: Outcome) -> anyhow::Result<Option<u64>> {
        let finished = self
            .ledger
            .finish(Finish {
                call,
                outcome,
                resolution: None,
            })
            .await?;
        if finished.is_some_and(|it| it.corrected) {
            tracing::error!(%call, "a call took effect after it was resolved as not done");
        }
        Ok(finished.map(|it| it.revision))
    }

    /// Until this succeeds, the call stays open, and falls into doubt by itself.
    fn finish_later(self: &Arc<Self>, call: Uuid, outcome: Outcome) {
        let gate = Arc::clone(self);
        self.unstored.spawn(async move {
            while gate.finish(call, outcome.clone()).await.is_err() {
                sleep(RENEW_EVERY).await;
            }
        });
    }

    /// Ends a call that was not sent, because its `begin` gave no answer. That commit may become
    /// visible only later, as when PostgreSQL waits for a standby.
    fn withdraw(self: &Arc<Self>, call: Uuid) {
        let gate = Arc::clone(self);
        let mut delays_drain = Some(self.unstored.token());
        tokio::spawn(async move {
            let mut pause = RENEW_EVERY;
            while pause < LINGER {
                match gate.finish(call, Outcome::NotDone).await {
                    Ok(Some(_)) => return,
                    Ok(None) => {
                        drop(delays_drain.take());
                        pause *= 2;
                    }
                    Err(error) => {
                        tracing::debug!(%call, "the call is not withdrawn yet: {error:#}")
                    }
                }
                sleep(pause).await;
            }
        });
    }

    /// Counts, logs and records a refusal. `entry` is known once the certificate has verified.
    pub(crate) async fn note(&self, refusal: &Refusal, operation: &str, entry: Option<&Entry>) {
        let (reason, detail) = (refusal.reason.as_str(), &refusal.detail);
        let scope = entry.map_or("", |entry| entry.scope.as_str());
        counter!("epoch_gateway_refusals_total", "reason" => reason).increment(1);
        tracing::info!(reason, operation, scope, detail, "refused");
        if refusal.reason == Reason::NotForwarded {
            return;
        }
        let certificate = entry.map(|entry| &entry.certificate);
        let record = RefusalRecord {
            at_ms: wall_ms(),
            operation: operation.to_owned(),
            scope: scope.to_owned(),
            reason: reason.to_owned(),
            message: detail.clone(),
            holder: certificate.and_then(|it| Some(it.grant()?.holder.as_str().to_owned())),
            incarnation: certificate.map(|it| it.incarnation().to_string()),
            epoch: certificate.map(|it| it.epoch().get()),
            intent: entry
                .and_then(|it| Some(it.call.as_ref()?.intent.as_ref()?.as_str().to_owned())),
        };
        if let Err(error) = self.ledger.record_refusal(record).await {
            tracing::warn!("the refusal is not recorded: {error:#}");
        }
    }

    /// Admits nothing more, and waits until every call has its outcome or is in doubt.
    pub(crate) async fn drain(&self) {
        self.running.close();
        self.running.wait().await;
        self.unstored.close();
        if timeout(LAST_OUTCOMES_WITHIN, self.unstored.wait())
            .await
            .is_err()
        {
            tracing::error!("some outcomes are not stored, so their calls stay in doubt");
        } else if let Ledger::Sqlite(file) = &self.ledger
            && let Err(error) = file.checkpoint().await
        {
            tracing::warn!("the ledger's -wal file is still needed: {error:#}");
        }
    }
}
