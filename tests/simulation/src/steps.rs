//! A simulated engine whose runs each hold one grant across their steps. One process takes the
//! grant and detaches it. Other processes resume it by its handle, write, and release it.
//!
//! Each run is an attempt of a task, and some runs replace the run before them. A step may begin
//! beside the step before it, or after a pause of about one TTL. It may be retried while it runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_client::{Client, Error, ErrorKind, Grant, GrantHandle, OpenOptions, Step};
use epoch_core::{
    AttemptNumber, Epoch, Holder, OpenId, Scope, SessionHash, SessionId, StepNumber, TaskAttempt,
};
use epoch_lab::{AnsweredGrant, AttemptGain, AttemptSuccess, KeepaliveAck, LoggedGrant};
use epochd_consensus::clock;
use epochd_machine::SessionKey;
use futures::future::{join, join_all};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use uuid::Uuid;

use crate::Millis;
use crate::attempts::Attempts;
use crate::caller::Caller;
use crate::cluster::OPERATOR;
use crate::constants::WORK_PREFIX;
use crate::network::Network;
use crate::recording::{self, Release};
use crate::workers::{connect, record_acquired, record_release};
use crate::writers::write_through;
use crate::writes::Writer;

/// How many processes run the later steps.
pub(crate) const STEP_WORKERS: u64 = 2;
const SCOPES: u64 = 3;
const STAGES_MAX: u8 = 3;
/// The most steps of one stage, which run side by side.
const SIBLINGS_MAX: u64 = 3;
/// The longest time between the starts of two runs.
const RUN_EVERY_MAX: Millis = 1_500;
const SHORT_PAUSE_MAX: Millis = 200;
/// A long pause differs from the TTL by at most this much.
const AROUND_TTL: Millis = 300;
/// How often a running step records how much of its lease it believes to be left.
const LEASE_EVERY: Duration = Duration::from_millis(100);

/// What the runs and their steps observed.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    pub(crate) attempts: Attempts,
    /// Each resume that succeeded, with its certificate.
    pub(crate) resumed: Vec<(AnsweredGrant, Arc<str>)>,
    sessions: BTreeMap<SessionKey, (TaskAttempt, SessionHash)>,
    /// The first and the last epoch of each attempt that has begun, by run.
    epochs: BTreeMap<SessionHash, Vec<(StepAttempt, [Epoch; 2])>>,
}

/// One attempt at a step.
#[derive(Debug, Clone, Copy)]
struct StepAttempt {
    step: u64,
    number: u64,
    beside_from: u64,
}

impl StepAttempt {
    fn ends(self, other: Self) -> bool {
        other.step < self.beside_from || (other.step == self.step && other.number < self.number)
    }
}

impl Steps {
    /// Checks that a step's epochs are above all epochs of the attempts that it ends.
    pub(crate) fn check_fencing(&self) -> Result<(), String> {
        for run in self.epochs.values() {
            for (later, [first, _]) in run {
                let mut ended = run.iter().filter(|(earlier, _)| later.ends(*earlier));
                if let Some((earlier, _)) = ended.find(|(_, [_, last])| last >= first) {
                    return Err(format!("{earlier:?} is not fenced by {later:?}"));
                }
            }
        }
        Ok(())
    }

    /// Records that a node has applied the expiry of a session, which may be a run's.
    pub(crate) fn expired(&mut self, key: SessionKey, now: Millis) {
        if let Some((attempt, session)) = self.sessions.get(&key) {
            self.attempts.ends.push((attempt.clone(), *session, now));
        }
    }

    pub(crate) fn has_session(&self, session: SessionHash) -> bool {
        self.sessions.values().any(|(_, hash)| *hash == session)
    }
}

/// What the engine stores about a run.
#[derive(Debug, Clone)]
struct Run {
    /// The handle as text, which is all that a step passes to the library.
    handle: String,
    attempt: TaskAttempt,
    grant: LoggedGrant,
}

/// An order to a step worker.
pub(crate) struct Order {
    run: Run,
    /// `None` orders the release.
    attempt: Option<StepAttempt>,
    /// Dropped when the step has ended.
    _running: oneshot::Sender<()>,
}

#[derive(Clone)]
struct Engine {
    network: Network,
    client: Client,
    ttl: Millis,
    workers: Vec<mpsc::UnboundedSender<Order>>,
}

/// Starts runs until the time `until`.
pub(crate) async fn start_runs(
    caller: Caller,
    workers: Vec<mpsc::UnboundedSender<Order>>,
    ttl: Millis,
    until: Millis,
) {
    let engine = Engine {
        network: caller.network.clone(),
        client: connect(&caller),
        ttl,
        workers,
    };
    let mut task = 0;
    let mut number = 0;
    while caller.network.now() < until {
        if fastrand::u8(0..4) > 0 {
            task += 1;
        }
        number += 1;
        let attempt = TaskAttempt {
            task: format!("run-{task}").parse().unwrap(),
            number: AttemptNumber::new(number).unwrap(),
        };
        let scope = Scope::parse(&format!("{WORK_PREFIX}steps-{}", task % SCOPES)).unwrap();
        tokio::spawn(engine.clone().run(scope, attempt));
        pause(fastrand::u64(0..RUN_EVERY_MAX)).await;
    }
    // Never return, because this process must outlive the last runs.
    std::future::pending().await
}

async fn pause(time: Millis) {
    sleep(Duration::from_millis(time)).await;
}

impl Engine {
    async fn run(self, scope: Scope, attempt: TaskAttempt) {
        let Ok(run) = Box::pin(self.first_step(&scope, attempt)).await else {
            return;
        };
        // The engine goes on after a failed step, so that lost grants are resumed too.
        let mut next = 1;
        for _ in 0..fastrand::u8(1..=STAGES_MAX) {
            pause(match fastrand::u8(0..4) {
                0 => fastrand::u64(self.ttl - AROUND_TTL..self.ttl + AROUND_TTL),
                _ => fastrand::u64(0..SHORT_PAUSE_MAX),
            })
            .await;
            let beside_from = next;
            next += fastrand::u64(1..=SIBLINGS_MAX);
            let attempts = (beside_from..next).flat_map(|step| {
                let numbers = 1..=fastrand::choice([1, 1, 2]).unwrap();
                numbers.map(move |number| StepAttempt {
                    step,
                    number,
                    beside_from,
                })
            });
            join_all(attempts.map(|attempt| self.order(&run, Some(attempt)))).await;
        }
        // A last step races with the release, as one does that the engine has given up.
        let last = StepAttempt {
            step: next,
            number: 1,
            beside_from: next,
        };
        join(self.order(&run, Some(last)), self.order(&run, None)).await;
    }

    async fn first_step(&self, scope: &Scope, attempt: TaskAttempt) -> Result<Run, Error> {
        let holder: Holder = format!("{OPERATOR}/{}", attempt.task).parse().unwrap();
        let options = OpenOptions::new(Duration::from_millis(self.ttl));
        let sent = self.network.now();
        recording::with(|recording| recording.steps.attempts.opens.push((attempt.clone(), sent)));
        // Give the open id, because the client would not draw it from the seed.
        let open_id = OpenId(Uuid::from_u64_pair(fastrand::u64(..), attempt.number.get()));
        let opening = self
            .client
            .resume_attempt(open_id, &holder, options, attempt.clone());
        let session = opening.await?;
        let hash = session.hash();
        record_success(
            &self.network,
            &attempt,
            session.id(),
            AttemptGain::Session,
            sent,
        );
        recording::with(|recording| {
            let key = (&session.id()).into();
            recording
                .steps
                .sessions
                .insert(key, (attempt.clone(), hash));
            recording.holders.insert(hash, holder);
            recording.acquires.insert((hash, scope.clone()), 1);
        });

        let sent = self.network.now();
        let request = session.request(scope).wait(Duration::from_millis(self.ttl));
        let grant = request.send().await?;
        let gain = AttemptGain::Grant(scope.clone(), grant.epoch());
        record_success(&self.network, &attempt, session.id(), gain, sent);
        let logged = record_acquired(&self.network, &grant, sent);
        Ok(Run {
            handle: grant.detach().await?.to_string(),
            attempt,
            grant: logged,
        })
    }

    /// Has some worker run a step, and waits for its end.
    async fn order(&self, run: &Run, attempt: Option<StepAttempt>) {
        pause(fastrand::u64(0..SHORT_PAUSE_MAX / 4)).await;
        let (running, ended) = oneshot::channel();
        let step = Order {
            run: run.clone(),
            attempt,
            _running: running,
        };
        let worker = fastrand::choice(&self.workers).unwrap();
        assert!(worker.send(step).is_ok(), "a step worker has ended");
        let _dropped = ended.await;
    }
}

/// Runs the steps that the engine orders, all in one client.
pub(crate) async fn work(caller: Caller, mut orders: mpsc::UnboundedReceiver<Order>) {
    let client = connect(&caller);
    while let Some(step) = orders.recv().await {
        let network = caller.network.clone();
        let client = client.clone();
        tokio::spawn(async move {
            match step.attempt {
                None => release(&client, &step.run).await,
                Some(attempt) => Box::pin(resume(&network, &client, &step.run, attempt)).await,
            }
            drop(step);
        });
    }
}

async fn release(client: &Client, run: &Run) {
    record_release(&run.grant, Release::Sent);
    if let Ok(true) = client.release_grant(&run.handle.parse().unwrap()).await {
        record_release(&run.grant, Release::Confirmed);
        recording::with(|recording| recording.reach("a grant that is released by its handle"));
    }
}

async fn resume(network: &Network, client: &Client, run: &Run, attempt: StepAttempt) {
    let handle: GrantHandle = run.handle.parse().unwrap();
    let sent = network.now();
    let step = Step::new(StepNumber::new(attempt.step).unwrap())
        .attempt(AttemptNumber::new(attempt.number).unwrap())
        .beside_from(StepNumber::new(attempt.beside_from).unwrap());
    // Like an acquire, a resume may yield one grant.
    let key = (run.grant.session, run.grant.scope.clone());
    recording::with(|recording| *recording.acquires.entry(key).or_default() += 1);
    let grant = match client.resume_step(&handle, step).await {
        Ok(grant) => grant,
        Err(error) => {
            if matches!(error.kind(), ErrorKind::Refused(_)) {
                recording::with(|recording| recording.reach("a resume that is refused"));
            }
            return;
        }
    };
    let renewal = AttemptGain::Renewal;
    record_success(network, &run.attempt, handle.session_id(), renewal, sent);
    assert_eq!(grant.incarnation(), run.grant.incarnation);
    let epoch = grant.epoch();
    let answered = AnsweredGrant {
        grant: LoggedGrant {
            epoch,
            ..run.grant.clone()
        },
        sent,
        returned: network.now(),
    };
    recording::with(|recording| {
        recording.reach("a grant that is resumed");
        assert_eq!(grant.holder(), &recording.holders[&run.grant.session]);
        recording
            .steps
            .resumed
            .push((answered, grant.certificate()));
    });

    let ttl = clock::ms(grant.session().ttl());
    let working = async {
        write_through(client, &grant, Writer::Step).await;
        // Some steps outlast the TTL, so that only their own keepalives keep the grant.
        let longest = fastrand::choice([0, SHORT_PAUSE_MAX, SHORT_PAUSE_MAX, 2 * ttl]).unwrap();
        pause(fastrand::u64(0..=longest)).await;
        write_through(client, &grant, Writer::Step).await;
    };
    tokio::select! {
        biased;
        () = record_leases(network, &grant) => {}
        () = working => {}
    }
    recording::with(|recording| {
        if grant.epoch() > epoch {
            recording.reach("a step that follows to a new epoch");
        }
        let epochs = recording.steps.epochs.entry(run.grant.session).or_default();
        epochs.push((attempt, [epoch, grant.epoch()]));
    });
    // Dropping the grant must do the same as detaching it.
    if fastrand::bool() {
        drop(grant.detach().await);
    }
}

/// Keeps recording until when the step relies on its lease. Returns once the grant is lost.
async fn record_leases(network: &Network, grant: &Grant) {
    while !grant.is_lost() {
        let lease = KeepaliveAck {
            session: grant.session().hash(),
            sent_ms: network.now(),
            ttl_ms: clock::ms(grant.session().left()),
        };
        recording::with(|recording| recording.steps.attempts.believed.push(lease));
        sleep(LEASE_EVERY).await;
    }
    recording::with(|recording| recording.reach("a step that loses its grant"));
}

fn record_success(
    network: &Network,
    attempt: &TaskAttempt,
    session: SessionId,
    gain: AttemptGain,
    sent: Millis,
) {
    let success = AttemptSuccess {
        attempt: attempt.clone(),
        session: session.hash(),
        gain,
        sent,
        returned: network.now(),
    };
    recording::with(|recording| recording.steps.attempts.succeeded(success, None));
}
