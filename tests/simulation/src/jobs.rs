//! This simulated job queue delivers a few tasks again and again, sometimes out of order. Most
//! attempts hang but keep renewing their sessions. Each call goes to a random node.

use std::time::Duration;

use epoch_core::{AttemptNumber, Epoch, Reason, Scope, SessionId, TaskAttempt};
use epoch_lab::{AttemptGain, AttemptSuccess};
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::{duration, reason_of, v1};
use futures::future::join;
use tokio::time::sleep;
use uuid::Uuid;

use crate::caller::{Caller, Connection, keep_alive};
use crate::cluster::OPERATOR;
use crate::{Millis, one_call, recording};

const TASKS: usize = 3;
/// There are fewer scopes than tasks, so that attempts also wait for other tasks.
const SCOPES: u64 = 2;
const PAUSE_MAX: Millis = 400;
const RENEWALS_MAX: u8 = 8;

pub(crate) async fn deliver(caller: Caller, until: Millis) {
    let mut highest = [1; TASKS];
    while caller.network.now() < until {
        let task = fastrand::usize(0..TASKS);
        let number = match fastrand::u8(0..4) {
            0 => highest[task],
            1 => fastrand::u64(1..=highest[task]),
            _ => highest[task] + fastrand::u64(1..=2),
        };
        highest[task] = number.max(highest[task]);
        let attempt = TaskAttempt {
            task: format!("task-{task}").parse().unwrap(),
            number: AttemptNumber::new(number).unwrap(),
        };
        let caller = caller.clone();
        tokio::spawn(Delivery { caller, attempt }.work());
        pause().await;
    }
    // Never return, because this process must outlive the last deliveries.
    std::future::pending().await
}

/// Sleeps for a random time. The time is sometimes zero, so that calls race.
async fn pause() {
    let ms = fastrand::u64(0..PAUSE_MAX).saturating_sub(PAUSE_MAX / 8);
    sleep(Duration::from_millis(ms)).await;
}

struct Delivery {
    caller: Caller,
    attempt: TaskAttempt,
}

impl Delivery {
    async fn work(self) {
        let scope = Scope::parse(&format!("jobs/{}", fastrand::u64(0..SCOPES))).unwrap();
        let Some(id) = self.open(&scope).await else {
            return;
        };
        join(self.acquire(id, &scope), self.renew(id)).await;
        if fastrand::bool() {
            let request = v1::CloseRequest {
                session_id: id.to_string(),
            };
            let close = |to| async { SessionServiceClient::new(to).close(request).await };
            drop(self.call(close).await);
        }
    }

    /// Makes one call to a random node. The error is the reason of the refusal, or `None` if the
    /// node did not answer.
    async fn call<T, F>(&self, call: impl FnOnce(Connection) -> F) -> Result<T, Option<Reason>>
    where
        F: Future<Output = tonic::Result<T>>,
    {
        let caller = &self.caller;
        let node = caller.any_node();
        let calling = Box::pin(call(caller.connection(node, OPERATOR)));
        let answer = caller.bounded(node, caller.ttl, calling).await;
        answer.map_err(|status| reason_of(&status))
    }

    /// Opens a session for this attempt. Half of the opens also try to acquire the scope in the
    /// same call.
    async fn open(&self, scope: &Scope) -> Option<SessionId> {
        let first = || one_call::first_acquire(&self.caller, scope.as_str());
        let request = v1::OpenRequest {
            holder: OPERATOR.to_owned(),
            ttl: Some(duration::from_ms(self.caller.ttl)),
            open_id: Some(Uuid::from_u64_pair(self.caller.machine, fastrand::u64(..)).to_string()),
            task: Some(self.attempt.task.to_string()),
            attempt: Some(self.attempt.number.get()),
            acquire: fastrand::bool().then(first),
            ..v1::OpenRequest::default()
        };
        let sent = self.now();
        recording::with(|recording| recording.attempts.opens.push((self.attempt.clone(), sent)));
        match self
            .call(|to| async { SessionServiceClient::new(to).open(request).await })
            .await
        {
            Ok(opened) => {
                let id: SessionId = opened.get_ref().session_id.parse().unwrap();
                self.succeeded(id, AttemptGain::Session, sent, Some(id.index));
                if let Some(grant) = opened.into_inner().grant {
                    self.granted(id, scope, &grant, sent);
                }
                Some(id)
            }
            Err(Some(Reason::AttemptReplaced)) => {
                let refusal = (self.attempt.clone(), self.now());
                recording::with(|recording| recording.attempts.refusals.push(refusal));
                None
            }
            Err(_) => None,
        }
    }

    async fn acquire(&self, id: SessionId, scope: &Scope) {
        pause().await;
        let request = v1::AcquireRequest {
            scope: scope.to_string(),
            session_id: id.to_string(),
            request_id: 1,
            wait: Some(duration::from_ms(self.caller.ttl / 2)),
            ..v1::AcquireRequest::default()
        };
        let sent = self.now();
        match self
            .call(|to| async { EpochServiceClient::new(to).acquire(request).await })
            .await
        {
            Ok(grant) => self.granted(id, scope, grant.get_ref(), sent),
            Err(Some(Reason::SessionExpired)) => self.ended(id),
            Err(_) => {}
        }
    }

    /// Sends a random number of keepalives. It continues after a refusal, to find a node that still
    /// acknowledges the ended session.
    async fn renew(&self, id: SessionId) {
        for _ in 0..fastrand::u8(0..=RENEWALS_MAX) {
            pause().await;
            let sent = self.now();
            match self.call(|to| keep_alive(to, id.to_string())).await {
                Ok(()) => self.succeeded(id, AttemptGain::Renewal, sent, None),
                Err(Some(Reason::SessionExpired)) => self.ended(id),
                Err(_) => {}
            }
        }
    }

    fn granted(&self, id: SessionId, scope: &Scope, grant: &v1::Grant, sent: Millis) {
        let gain = AttemptGain::Grant(scope.clone(), Epoch::new(grant.epoch).unwrap());
        self.succeeded(id, gain, sent, Some(grant.position.unwrap().index));
    }

    fn succeeded(&self, id: SessionId, gain: AttemptGain, sent: Millis, index: Option<u64>) {
        let success = AttemptSuccess {
            attempt: self.attempt.clone(),
            session: id.hash(),
            gain,
            sent,
            returned: self.now(),
        };
        recording::with(|recording| recording.attempts.succeeded(success, index));
    }

    fn ended(&self, id: SessionId) {
        let end = (self.attempt.clone(), id.hash(), self.now());
        recording::with(|recording| recording.attempts.ends.push(end));
    }

    fn now(&self) -> Millis {
        self.caller.network.now()
    }
}
