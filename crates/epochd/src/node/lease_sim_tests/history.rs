//! What happened in a run, observed from outside the client and the leases, and the promises
//! checked on it.

use std::collections::BTreeMap;

use epoch_client::{Loss, Session};
use epoch_core::SessionId;

use super::RUN_MS;
use super::faults::{ClientPause, FaultPlan};

/// A node's clock may be fast by this many parts in a million.
pub(super) const DRIFT_PPM_MAX: u64 = 500;
/// The longest time from a due expiry to its taking effect.
const LOG_MS_MAX: u64 = 200;
/// How late the client's timer may be after a suspension: its longest sleep.
const TIMER_MS: u64 = 250;

/// One session. Times are milliseconds of the run.
#[derive(Debug, Default)]
struct SessionTrace {
    scope: String,
    ttl_ms: u64,
    /// Set once the client has received the answer to its Open in time.
    held: Option<ClientHold>,
    /// When each acknowledged keepalive was sent, and when its acknowledgement arrived.
    acknowledged: Vec<(u64, u64)>,
    /// When the session was opened, or the last acknowledged keepalive reached the leader.
    kept_ms: u64,
    /// When the last keepalive arrived at the leader, acknowledged or not.
    arrived_ms: u64,
    /// When its scope was granted to another.
    regranted_ms: Option<u64>,
    /// Somebody else closed it.
    closed: bool,
}

#[derive(Debug)]
struct ClientHold {
    /// When the client sent the Open.
    asked_ms: u64,
    lost: Option<(u64, Loss)>,
}

/// All that happened in a run.
#[derive(Debug, Default)]
pub(super) struct LeaseHistory {
    records: BTreeMap<SessionId, SessionTrace>,
    /// The client's handles of those it holds.
    sessions: BTreeMap<SessionId, Session>,
    /// The client's pauses so far.
    pub(super) pauses: Vec<ClientPause>,
    pub(super) elections: u32,
    pub(super) regranted: u32,
    /// Scopes regranted while the client could not signal. Asked, it would have reported the loss.
    pub(super) unable: u32,
    /// The intervals in which no leader served.
    leaderless: Vec<(u64, u64)>,
    broken: Vec<String>,
}

impl LeaseHistory {
    /// The cluster has opened a session, which holds a scope.
    pub(super) fn holds(&mut self, id: SessionId, scope: &str, ttl_ms: u64, now_ms: u64) {
        let record = SessionTrace {
            scope: scope.to_owned(),
            ttl_ms,

            kept_ms: now_ms,
            arrived_ms: now_ms,
            ..SessionTrace::default()
        };
        self.records.insert(id, record);
    }

    /// The client has received a session that it requested at `asked_ms`.
    pub(super) fn opened(&mut self, session: &Session, asked_ms: u64) {
        let record = self.records.get_mut(&session.id()).unwrap();
        if record.regranted_ms.is_some() && !record.closed {
            self.broken
                .push(format!("opened after it had ended: {record:?}"));
        }
        record.held = Some(ClientHold {
            asked_ms,
            lost: None,
        });
        self.sessions.insert(session.id(), session.clone());
    }

    /// The client signals that a session is lost.
    pub(super) fn lost(&mut self, id: SessionId, now_ms: u64, loss: Loss) {
        let record = self.records.get_mut(&id).unwrap();
        record.held.as_mut().unwrap().lost = Some((now_ms, loss));
    }

    /// An acknowledgement reaches the client.
    pub(super) fn acknowledged(&mut self, id: SessionId, sent_ms: u64, now_ms: u64) {
        let record = self.records.get_mut(&id).unwrap();
        record.acknowledged.push((sent_ms, now_ms));
    }

    /// A keepalive or an Open arrives at the leader.
    pub(super) fn arrived(&mut self, id: SessionId, now_ms: u64) {
        if let Some(record) = self.records.get_mut(&id) {
            record.arrived_ms = record.arrived_ms.max(now_ms);
        }
    }

    /// The leader is deposed, or there is none yet.
    pub(super) fn leaderless(&mut self, now_ms: u64) {
        // It may have been deposed before it served.
        let last = self.leaderless.last();
        if last.is_none_or(|(_, until_ms)| *until_ms < RUN_MS) {
            self.leaderless.push((now_ms, RUN_MS));
        }
    }

    /// A leader serves.
    pub(super) fn served(&mut self, now_ms: u64) {
        if let Some((_, until_ms)) = self.leaderless.last_mut() {
            *until_ms = now_ms.min(*until_ms);
        }
    }

    /// A dead holder's scope is free within two TTLs and the time without a leader.
    fn freed_in_time(&self, record: &SessionTrace) -> Result<(), String> {
        let ended_ms = record.regranted_ms.unwrap_or(RUN_MS);
        let from_ms = record.arrived_ms;
        let leaderless = self.leaderless.iter();
        let leaderless_ms: u64 = leaderless
            .map(|(from, until)| (*until).min(ended_ms).saturating_sub((*from).max(from_ms)))
            .sum();
        let until_ms = from_ms + 2 * record.ttl_ms + leaderless_ms + LOG_MS_MAX;
        match ended_ms > until_ms && !record.closed {
            true => Err(format!("held longer than until {until_ms}: {record:?}")),
            false => Ok(()),
        }
    }

    /// The leader acknowledges a keepalive that had arrived at `arrived_ms`.
    pub(super) fn renewed(&mut self, id: SessionId, arrived_ms: u64) {
        let record = self.records.get_mut(&id).unwrap();
        record.kept_ms = record.kept_ms.max(arrived_ms);
    }

    /// A session that is held, if there is one.
    pub(super) fn any(&self) -> Option<SessionId> {
        self.sessions.keys().next().copied()
    }

    /// Somebody else closes a session.
    pub(super) fn closed(&mut self, id: SessionId) {
        self.records.get_mut(&id).unwrap().closed = true;
    }

    /// A scope is granted. If it goes to another session than its first, the first one's client
    /// must already know of its loss.
    pub(super) fn granted(&mut self, scope: &str, to: SessionId, now_ms: u64) {
        let mut records = self.records.iter_mut();
        let Some((id, record)) = records.find(|(id, record)| record.scope == scope && **id != to)
        else {
            return;
        };
        record.regranted_ms = Some(now_ms);
        self.regranted += 1;
        if record.closed {
            return;
        }
        // If the Open is still unanswered, there is no loss to signal.
        let lost = record.held.as_ref().map(|held| held.lost);
        let is_known = lost.is_none_or(|lost| lost.is_some_and(|(lost_ms, _)| lost_ms < now_ms));
        // A paused client cannot signal, but must report the loss when it is asked.
        let runs = self.pauses.iter().all(|it| it.runs_again_ms() < now_ms);
        if !is_known && (runs || self.sessions[id].loss().is_none()) {
            self.broken.push(format!(
                "granted at {now_ms} before the loss was signalled: {record:?}"
            ));
        }
        self.unable += u32::from(!is_known);
        let slack_ms = record.ttl_ms * DRIFT_PPM_MAX / 1_000_000 + 1;
        if now_ms + slack_ms < record.kept_ms + record.ttl_ms {
            self.broken
                .push(format!("acknowledged, yet expired at {now_ms}: {record:?}"));
        }
    }

    pub(super) fn describe(&self) -> String {
        format!("{:?}", self.records)
    }

    /// How many sessions clients have held.
    pub(super) fn held(&self) -> u32 {
        u32::try_from(self.sessions.len()).unwrap()
    }

    /// Checks the promises at the end of a run, and returns how many sessions were lost.
    pub(super) fn check(&self, kind: FaultPlan) -> Result<usize, String> {
        if let Some(broken) = self.broken.first() {
            return Err(broken.clone());
        }
        let mut losses = 0;
        for record in self.records.values() {
            if kind == FaultPlan::Churn {
                self.freed_in_time(record)?;
            }
            let Some(held) = &record.held else {
                continue;
            };
            let ends_ms = self.ends_ms(record, held);
            let judged_ms = held.lost.map_or(RUN_MS, |(lost_ms, _)| lost_ms);
            if judged_ms > ends_ms {
                return Err(format!("not lost by {ends_ms}: {record:?}"));
            }
            let Some((_, loss)) = held.lost else {
                continue;
            };
            losses += 1;
            if loss == Loss::Expired && !record.closed {
                return Err(format!(
                    "signalled an expiry that did not happen: {record:?}"
                ));
            }
            if kind.keeps_all() {
                return Err(format!("lost in a healthy network: {record:?}"));
            }
        }
        Ok(losses)
    }

    /// The deadline for signalling the loss: a TTL after the last acknowledged message was sent, or
    /// as soon as the client runs again.
    fn ends_ms(&self, record: &SessionTrace, held: &ClientHold) -> u64 {
        let judged_ms = held.lost.map_or(RUN_MS, |(lost_ms, _)| lost_ms);
        let known = record.acknowledged.iter().filter(|it| it.1 <= judged_ms);
        let sent_ms = known.fold(held.asked_ms, |last, (sent_ms, _)| last.max(*sent_ms));
        let ends_ms = sent_ms + record.ttl_ms;
        let pauses = self.pauses.iter().filter(|pause| pause.from_ms <= ends_ms);
        pauses.fold(ends_ms, |ends_ms, pause| ends_ms.max(pause.runs_again_ms()))
    }
}

impl ClientPause {
    /// From here on the client's timers are right again.
    fn runs_again_ms(&self) -> u64 {
        let late_ms = if self.suspended { TIMER_MS } else { 0 };
        self.until_ms + late_ms + 1
    }
}
