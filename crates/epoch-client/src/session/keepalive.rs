//! The keepalives of all sessions of a client: one background task, one stream to the leader.
//!
//! Invariant: an acknowledgement renews a lease from the time at which its own keepalive was sent.
//! An answer names only its session, so a lease has at most one unanswered keepalive on a stream,
//! and after a time-out it uses another stream. If a session has several leases, its answers go to
//! them in the order of their keepalives. If an old answer were credited to a newer keepalive, the
//! lease here would outlast the cluster's.
//!
//! Invariant: the task never waits for a call. Listings, refreshes and the streams' readers are
//! tasks of their own. Otherwise one silent node would delay every session's keepalive and loss
//! signal.
//!
//! A session cycles through three stages: *idle* until its keepalive is due, *ready* until a stream
//! has room, and *in flight* until the answer. A time-out or a broken stream makes it ready again.
//! After a node has failed, the task pauses, and probes the next node with a few keepalives before
//! it sends the rest.

mod schedule;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backon::ExponentialBackoff;
use epoch_core::{Reason, SessionId};
use epoch_proto::v1::{KeepAliveRequest, KeepAliveResponse};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::Status;

use self::schedule::{KeepaliveSchedule, KeepaliveStage, SentKeepalive};
use self::stream::{KeepaliveStreams, PROXIED_REQUESTS_MAX, StreamEvent};
use super::signers::{CHECK_INTERVAL, SignerCheck};
use super::{holdings, refresh};
use crate::client::{Client, keepalive_refusal};
use crate::clock::Clock;
use crate::loss::Loss;
use crate::session_state::keepalive_handle::{FirstKeepalive, KeepaliveCommand, KeepaliveCommands};
use crate::session_state::lease::{KeepalivePace, LeaseKey, LocalLease};
use crate::session_state::session::SharedSession;
use crate::transport::options::Options;
use crate::transport::pool::NodePool;
use crate::transport::retry::backoff;

/// After a node has failed, at most this many keepalives are in flight until the next node has
/// served one. That is enough to test the node, and adds little load to a cluster without a leader.
const PROBES: usize = 16;
/// The pause before a keepalive is retried, if the node refused it but served other sessions. That
/// happens while the session is being expired, or when the node has just lost the leadership.
const RETRY_MS: u64 = 100;
/// The most answers and commands that are handled before the next keepalives are sent.
const EVENTS_MAX: usize = 1_024;

pub(super) struct KeepaliveTask {
    /// The client for refreshes and listings. It uses this task's connections, because the caller's
    /// runtime may be blocked.
    client: Client,
    commands: KeepaliveCommands<Arc<SharedSession>>,
    clock: Clock,
    try_ms: u64,
    sessions: BTreeMap<LeaseKey, TrackedSession>,
    schedule: KeepaliveSchedule,
    streams: KeepaliveStreams,
    /// After a failure, nothing is sent before this time.
    resume_ms: u64,
    /// The backoff for the pauses after a failure. It is `Some` from the failure until a keepalive
    /// is served again.
    pauses: Option<ExponentialBackoff>,
    /// The latest check of the certificates' signing keys.
    signer_check: JoinSet<SignerCheck>,
}

struct TrackedSession {
    shared: Arc<SharedSession>,
    pace: KeepalivePace,
    stage: KeepaliveStage,
    /// Whether keepalives carry the digest of the grants. For a session that starts with
    /// [`FirstKeepalive::AtOnce`], this is false until that first keepalive is sent.
    sends_digest: bool,
}

impl KeepaliveTask {
    pub(super) fn new(
        options: Options,
        pool: Arc<NodePool>,
        commands: KeepaliveCommands<Arc<SharedSession>>,
    ) -> Self {
        Self {
            commands,
            clock: options.clock.clone(),
            try_ms: epoch_os::clock::ms(options.attempt_timeout),
            client: Client::over(Arc::clone(&pool), options),
            sessions: BTreeMap::new(),
            schedule: KeepaliveSchedule::default(),
            streams: KeepaliveStreams::new(pool),
            resume_ms: 0,
            pauses: None,
            signer_check: JoinSet::new(),
        }
    }

    /// Runs until the client and all its sessions are dropped.
    pub(super) async fn run(mut self) {
        let mut commands = Vec::new();
        let mut answers = Vec::new();
        let mut signer_ticks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        signer_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let wake_ms = self.wake_ms();
            tokio::select! {
                biased;
                received = self.commands.receive(&mut commands, EVENTS_MAX) => {
                    if received == 0 {
                        return;
                    }
                }
                _ = self.streams.events.recv_many(&mut answers, EVENTS_MAX) => {}
                () = self.clock.sleep_until(wake_ms) => {}
                _ = signer_ticks.tick(), if !self.sessions.is_empty() => self.check_signers(),
            }
            let now_ms = self.clock.now_ms();
            for command in commands.drain(..) {
                self.handle_command(command);
            }
            for (stream, event) in answers.drain(..) {
                match event {
                    StreamEvent::Answer(answer) => self.handle_answer(stream, &answer, now_ms),
                    StreamEvent::Ended(status) => {
                        tracing::debug!(error = status.message(), "a keepalive stream has ended");
                        self.stream_failed(stream, &status, now_ms);
                    }
                }
            }
            self.work_due(now_ms);
            if let Some((old, _)) = self.streams.expiry().filter(|(_, ms)| *ms <= now_ms) {
                self.drain(old);
                self.ready_all_idle();
            }
            self.send_ready(now_ms);
        }
    }

    /// Starts a check of the certificates' signing keys, unless there is no grant or the last check
    /// is still running.
    fn check_signers(&mut self) {
        let sessions = self.sessions.values().map(|session| &session.shared);
        let holding = sessions.filter(|session| session.registry().has_live_grants());
        let holding: Vec<_> = holding.map(Arc::downgrade).collect();
        if holding.is_empty() {
            return;
        }
        let last = self.signer_check.try_join_next().and_then(Result::ok);
        if self.signer_check.is_empty() {
            let check = last.unwrap_or_default().run(self.client.clone(), holding);
            self.signer_check.spawn(check);
        }
    }

    /// Returns the next time at which the task has work to do.
    fn wake_ms(&self) -> Option<u64> {
        let sending = self.schedule.has_ready() && self.room() > 0;
        let resume_ms = sending.then_some(self.resume_ms);
        let expiry_ms = self.streams.expiry().map(|(_, ms)| ms);
        let times = [self.schedule.next_ms(), resume_ms, expiry_ms];
        times.into_iter().flatten().min()
    }

    /// How many keepalives may go out now.
    fn room(&self) -> usize {
        let room = match self.pauses {
            None => usize::MAX,
            Some(_) => self.streams.room(PROBES),
        };
        room.min(self.streams.proxy_room())
    }

    fn handle_command(&mut self, command: KeepaliveCommand<Arc<SharedSession>>) {
        match command {
            KeepaliveCommand::Track(shared, first) => self.track(shared, first),
            KeepaliveCommand::Forget(key) => self.remove(key),
            KeepaliveCommand::Wake(key) => {
                let Some(session) = self.sessions.get(&key) else {
                    return;
                };
                let stage = match session.stage {
                    // The session was stalled, but has reported progress since. Send a keepalive at
                    // once.
                    KeepaliveStage::Idle { stalled: true, .. } if !session.shared.is_stalled() => {
                        KeepaliveStage::Ready
                    }
                    KeepaliveStage::Idle { .. }
                    | KeepaliveStage::Ready
                    | KeepaliveStage::InFlight(_) => session.stage,
                };
                self.set_stage(key, stage);
            }
        }
    }

    fn track(&mut self, shared: Arc<SharedSession>, first: FirstKeepalive) {
        if shared.current_loss().is_some() {
            return;
        }
        let key = shared.key;
        let (draw, _) = key.session.open_id.0.as_u64_pair();
        let pace = KeepalivePace::new(shared.lease().ttl_ms(), draw);
        let stage = match first {
            FirstKeepalive::AtOnce => KeepaliveStage::Ready,
            FirstKeepalive::WithDigest { due_ms } => KeepaliveStage::idle(due_ms),
        };
        let session = TrackedSession {
            shared,
            pace,
            stage,
            sends_digest: first != FirstKeepalive::AtOnce,
        };
        self.sessions.insert(key, session);
        self.set_stage(key, stage);
    }

    fn remove(&mut self, key: LeaseKey) {
        if self.sessions.remove(&key).is_some() {
            self.streams.forget(key);
            self.schedule.remove(key);
        }
        if self.sessions.is_empty() {
            self.streams.close();
        }
    }

    /// Moves a session to `stage`, and schedules its next wake-up. That is the earliest of three
    /// times: the stage's time-out, the next certificate refresh, and the end of the lease.
    fn set_stage(&mut self, key: LeaseKey, stage: KeepaliveStage) {
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        session.stage = stage;
        let lease = session.shared.lease();
        let try_ms_max = try_ms_max(self.try_ms, self.pauses.is_some(), lease);
        let stage_ms = stage.ends_ms(lease, try_ms_max);
        let refresh_ms = session.shared.registry().refresh_ms();
        let times = stage_ms.into_iter().chain(refresh_ms);
        let wake_ms = times.fold(lease.ends_ms(), u64::min);
        let lease_end_ms = matches!(stage, KeepaliveStage::Ready).then_some(lease.ends_ms());
        self.schedule.set(key, wake_ms, lease_end_ms);
    }

    /// Applies a message of a stream: a loss notice, or the answer to a keepalive.
    fn handle_answer(&mut self, stream: u64, answer: &KeepAliveResponse, now_ms: u64) {
        let Ok(id) = answer.session_id.parse::<SessionId>() else {
            return;
        };
        let leases = self.sessions.range(LeaseKey::all_of(id));
        if !answer.lost.is_empty() {
            for (_, session) in leases {
                for lost in &answer.lost {
                    session.shared.registry().loss_notified(lost);
                }
            }
            return;
        }
        let refusal = keepalive_refusal(answer);
        // Expiry is final, so it does not matter which keepalive this answer belongs to.
        if refusal.as_ref().and_then(epoch_proto::reason_of) == Some(Reason::SessionExpired) {
            let leases = leases.map(|(_, session)| Arc::clone(&session.shared));
            for shared in leases.collect::<Vec<_>>() {
                shared.lose(Loss::Expired);
                self.streams.served(stream, now_ms);
                self.remove(shared.key);
            }
        } else if let Some((key, sent)) = self.streams.answered(stream, id) {
            self.answered(key, sent, refusal.as_ref(), answer.grants_differ, now_ms);
        }
    }

    /// Applies the answer to the keepalive that a lease has `sent`.
    fn answered(
        &mut self,
        key: LeaseKey,
        sent: SentKeepalive,
        refusal: Option<&Status>,
        grants_differ: bool,
        now_ms: u64,
    ) {
        let Some(session) = self.sessions.get(&key) else {
            return;
        };
        let stream = sent.stream;
        let reason = refusal.and_then(epoch_proto::reason_of);
        let is_latest = session.stage == KeepaliveStage::InFlight(sent);
        let next_ms = session.pace.after(sent.sent_ms);
        let stage = match (refusal, reason) {
            (None, _) if is_latest => {
                session.shared.acknowledged(sent.sent_ms);
                KeepaliveStage::idle(next_ms)
            }
            // A late answer renews the lease from the time when its own keepalive was sent. The
            // session still awaits the answer to a newer keepalive.
            (None, _) => {
                session.shared.renew(sent.sent_ms);
                match session.stage {
                    KeepaliveStage::Ready => KeepaliveStage::idle(next_ms),
                    stage => stage,
                }
            }
            // Ignore a late refusal, because only the answer to the newer keepalive counts.
            (Some(_), _) if !is_latest => return,
            (Some(_), Some(Reason::SessionStalled)) => {
                if session.shared.refused_as_stalled(sent.progress) {
                    KeepaliveStage::idle(now_ms + RETRY_MS)
                } else {
                    KeepaliveStage::Idle {
                        due_ms: next_ms,
                        stalled: true,
                    }
                }
            }
            (Some(status), reason) => {
                tracing::debug!(error = status.message(), "a keepalive was refused");
                let denied = matches!(
                    reason,
                    Some(Reason::Unauthenticated | Reason::PermissionDenied)
                );
                session.shared.keepalives.set_denied(denied);
                // A node that serves other sessions has not failed.
                if self.streams.served_since(stream, sent.sent_ms) {
                    self.set_stage(key, KeepaliveStage::idle(now_ms + RETRY_MS));
                } else {
                    self.stream_failed(stream, status, now_ms);
                }
                return;
            }
        };
        if refusal.is_none() {
            self.digest_compared(&session.shared, grants_differ);
        }
        self.streams.served(stream, now_ms);
        self.pauses = None;
        self.set_stage(key, stage);
    }

    /// Starts a listing of the session's grants if the registry asks for one.
    fn digest_compared(&self, session: &Arc<SharedSession>, differs: bool) {
        if !differs {
            session.registry().digest_matches();
        } else if session.registry().digest_differs() {
            tokio::spawn(holdings::reconcile(
                self.client.clone(),
                Arc::clone(session),
            ));
        }
    }

    /// Handles a stream that has ended, or whose node has refused a keepalive. After a pause, the
    /// stream's sessions continue on another node.
    fn stream_failed(&mut self, stream: u64, status: &Status, now_ms: u64) {
        if self.streams.failed(stream, status) {
            self.pause(now_ms);
            self.ready_all_idle();
        }
        self.resend_all_of(stream);
    }

    /// Makes all idle sessions ready, so that a new stream starts with a keepalive for each. A
    /// stream carries loss notices only for sessions that have used it, and a grant may have been
    /// lost between the two streams.
    fn ready_all_idle(&mut self) {
        self.make_ready(|stage| matches!(stage, KeepaliveStage::Idle { stalled: false, .. }));
    }

    /// Stops sending for a while. The pause grows with each consecutive failure.
    fn pause(&mut self, now_ms: u64) {
        let pause = self.pauses.get_or_insert_with(backoff).next();
        self.resume_ms = now_ms + epoch_os::clock::ms(pause.unwrap_or(Duration::ZERO));
    }

    /// Abandons the requests in flight on a stream. They are sent again on another one.
    fn resend_all_of(&mut self, stream: u64) {
        self.make_ready(
            |stage| matches!(stage, KeepaliveStage::InFlight(sent) if sent.stream == stream),
        );
    }

    fn make_ready(&mut self, which: impl Fn(KeepaliveStage) -> bool) {
        let chosen = self
            .sessions
            .iter()
            .filter(|(_, session)| which(session.stage));
        for key in chosen.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.set_stage(key, KeepaliveStage::Ready);
        }
    }

    /// Handles everything whose time has come: keepalives, overdue answers, lapsed leases and
    /// certificate refreshes.
    fn work_due(&mut self, now_ms: u64) {
        for key in self.schedule.take_due(now_ms) {
            let Some(session) = self.sessions.get(&key) else {
                continue;
            };
            if session.shared.current_loss().is_some() {
                self.remove(key);
                continue;
            }
            let due = session.shared.registry().take_refreshes(now_ms);
            if !due.is_empty() {
                let shared = Arc::clone(&session.shared);
                tokio::spawn(refresh::refresh(self.client.clone(), shared, due));
            }
            let lease = session.shared.lease();
            let try_ms_max = try_ms_max(self.try_ms, self.pauses.is_some(), lease);
            let ends_ms = session.stage.ends_ms(lease, try_ms_max);
            let has_timed_out = ends_ms.is_some_and(|ms| ms <= now_ms);
            let stage = if has_timed_out {
                KeepaliveStage::Ready
            } else {
                session.stage
            };
            if has_timed_out && let KeepaliveStage::InFlight(sent) = session.stage {
                self.overdue(sent.stream, sent.sent_ms, now_ms);
            }
            self.set_stage(key, stage);
        }
    }

    /// Handles a keepalive whose answer is overdue. The next keepalive uses a new stream, so that
    /// the two answers cannot be confused. That stream goes to the next node, unless the current
    /// node is still serving other sessions. If the overdue answer arrives after all, it still
    /// renews the lease.
    fn overdue(&mut self, stream: u64, sent_ms: u64, now_ms: u64) {
        if !self.streams.served_since(stream, sent_ms) {
            if self.streams.unanswered(stream) {
                self.pause(now_ms);
            }
            self.resend_all_of(stream);
        }
        self.drain(stream);
    }

    /// Stops sending on a stream, but keeps reading it. If the oldest draining stream is dropped to
    /// make room, this resends that stream's keepalives.
    fn drain(&mut self, stream: u64) {
        if let Some(dropped) = self.streams.drain(stream) {
            self.resend_all_of(dropped);
        }
    }

    /// Sends the ready keepalives that there is room for, the most urgent first.
    fn send_ready(&mut self, now_ms: u64) {
        if !self.schedule.has_ready() || now_ms < self.resume_ms {
            return;
        }
        // A new stream normally starts with a keepalive for every session. With very many sessions,
        // that alone would use up much of a proxy's request limit for the new stream. In that case,
        // send only the keepalives that are due.
        let only_due = self.streams.is_used_up() && self.sessions.len() > PROXIED_REQUESTS_MAX / 2;
        if let Some(old) = self.streams.outdated() {
            self.drain(old);
        }
        if !self.streams.is_open() && !only_due {
            self.ready_all_idle();
        }
        let stream = self.streams.current(now_ms);
        for key in self.schedule.take_ready(self.room()) {
            let Some(session) = self.sessions.get_mut(&key) else {
                continue;
            };
            if session.shared.current_loss().is_some() {
                self.remove(key);
                continue;
            }
            if session.shared.withholds_keepalives.load(Ordering::Relaxed) {
                self.set_stage(key, KeepaliveStage::idle(now_ms + RETRY_MS));
                continue;
            }
            let digest = session
                .sends_digest
                .then(|| session.shared.registry().digest_to_send());
            session.sends_digest = true;
            let sent = SentKeepalive {
                stream,
                sent_ms: now_ms,
                progress: session.shared.progress_mark(),
            };
            let request = KeepAliveRequest {
                session_id: key.session.to_string(),
                grants: digest.map(|digest| digest.to_string()),
                progress: sent.progress,
                notify: true,
            };
            self.streams.send(key, sent, request);
            self.set_stage(key, KeepaliveStage::InFlight(sent));
        }
    }
}

/// Marks all sessions as lost, because without this task nothing renews them or signals their
/// lapse.
impl Drop for KeepaliveTask {
    fn drop(&mut self) {
        for command in self.commands.close() {
            if let KeepaliveCommand::Track(shared, _) = command {
                shared.lose(Loss::Lapsed);
            }
        }
        for session in self.sessions.values() {
            session.shared.lose(Loss::Lapsed);
        }
    }
}

/// The longest wait for a keepalive's answer.
fn try_ms_max(configured_ms: u64, has_failed: bool, lease: LocalLease) -> u64 {
    match has_failed {
        true => configured_ms.min(lease.retry_ms()),
        false => configured_ms,
    }
}
