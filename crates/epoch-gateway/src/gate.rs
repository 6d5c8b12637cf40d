//! The one way of every write: compare, record, forward, record. It knows no protocol.

mod action;
mod admission;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use epoch_client::{Client, TrustFollower, TrustSettings};
use epoch_core::Reason;
use epoch_guard::ledger::{CALL_LEASE_MS, Entry, Finish, Outcome, RefusalRecord};
use metrics::{counter, histogram};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use uuid::Uuid;

pub(crate) use self::action::{Action, Credentials, Failure, Passed, Permit, Proof, Sent, Target};
use self::admission::Admission;
use crate::clock::{uptime, wall_ms};
use crate::ledger::Ledger;
use crate::refusal::{Refusal, Result};
use crate::settings::{Settings, WrongSettings};

/// Several renewals can fail before a call's lease ends.
const RENEW_EVERY: Duration = Duration::from_millis(CALL_LEASE_MS / 5);
/// How long a late answer can still end a doubt, and how long a failed finish is tried again.
const LINGER: Duration = Duration::from_secs(300);
/// How long a drain waits for a ledger that is away.
const LAST_OUTCOMES_WITHIN: Duration = Duration::from_secs(10);

pub(crate) struct Gate {
    pub(crate) ledger: Ledger,
    cluster: Client,
    trust: TrustFollower,
    /// The actions that have no result yet. It is closed by a drain.
    running: TaskTracker,
    /// The outcomes that are not stored yet.
    unstored: TaskTracker,
}

impl Gate {
    pub(crate) async fn open(settings: &Settings) -> anyhow::Result<Arc<Self>> {
        let pin = settings.pin().context(WrongSettings)?;
        let cluster = settings.cluster().context(WrongSettings)?;
        let ledger = Ledger::open(settings, true).await?;
        #[cfg(feature = "planted-bugs")]
        crate::planted::forget_doubts(&ledger).await?;
        tokio::spawn(admission::warn_if_unknown(cluster.clone()));
        let trust = TrustSettings {
            audience: settings.audience.clone(),
            signatures: settings.signatures.map_or(1, usize::from),
            file: settings.trust_file(&pin),
            // A gateway may start before its cluster, and should serve soon after it.
            refetch_after: Duration::from_secs(2),
            ..TrustSettings::default()
        };
        Ok(Arc::new(Self {
            ledger,
            trust: TrustFollower::start(cluster.clone(), pin, trust).await?,
            cluster,
            running: TaskTracker::new(),
            unstored: TaskTracker::new(),
        }))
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
        let (caller, result) = oneshot::channel();
        let running = self.running.token();
        tokio::spawn(async move {
            let admission = self.admit(&action, || caller.is_closed()).await;
            let reply = |result| drop((caller.send(result), running));
            let permit = match admission {
                Ok(Admission::Forward(permit)) => permit,
                Ok(Admission::Settled(passed)) => return reply(Ok(passed)),
                Err(refusal) => return reply(Err(refusal)),
            };
            let (call, started) = (permit.call, uptime());
            let mut sending = pin!(send(permit));
            let in_time = tokio::select! {
                biased;
                sent = &mut sending => Some(sent),
                _ = timeout(action.timeout, self.keep_in_flight(call)) => None,
            };
            histogram!("epoch_gateway_upstream_seconds").record(uptime() - started);
            if let Some(sent) = in_time {
                return reply(self.record(call, sent).await);
            }
            let cause = format!("the upstream gave no answer within {:?}", action.timeout);
            reply(self.record(call, Err(Failure::Lost(cause))).await);
            if let Ok(late) = timeout(LINGER, sending).await {
                drop(self.record(call, late).await);
            }
        });
        let ended = |_| {
            Err(Refusal::because(
                Reason::Internal,
                "the call's task has ended",
            ))
        };
        result.await.unwrap_or_else(ended)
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
        self.unstored.spawn(timeout(LINGER, async move {
            while gate.finish(call, outcome.clone()).await.is_err() {
                sleep(RENEW_EVERY).await;
            }
        }));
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
