//! The clients of a drill: workers on the client library, their keepalives, a client that has died,
//! and a watch of the log.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use epoch_client::v1;
use epoch_core::{Epoch, Reason, Scope};
use epoch_lab::Event;
use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::caller::{Caller, HeldGrant, RecordedSession, is_outcome_unknown, refusal};
use crate::launcher::wait;
use crate::log_watch::LogWatch;
use crate::workers::{Purpose, Worker, WorkerSession, Workers, Workload};

/// The sessions' TTL. It is short enough that the drills' pauses outlast it, and long enough for a
/// client to find the next leader.
pub(crate) const TTL: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause between a client's acquires. It keeps the load light enough for a cluster in use.
const PAUSE_MS_MAX: u64 = 20;
/// The number of shared scopes for each client. It is small, so that clients collide and each scope
/// has many handovers.
const SCOPES_PER_CLIENT: usize = 2;
/// How many scopes a worker acquires at once in order to keep them. It is more than one, so that
/// the client library batches the acquires.
const KEPT_AT_ONCE: usize = 3;

pub(crate) struct Load {
    caller: Caller,
    prefix: String,
    sessions: Vec<RecordedSession>,
    workers: Workers<HeldGrant>,
    stop_renewing: CancellationToken,
    renewers: JoinSet<Option<()>>,
    watch: LogWatch,
}

impl Load {
    /// Starts a worker for each of `callers`. All scopes begin with `prefix`, and `caller` watches
    /// the log for events under that prefix. The scopes that stay held begin with the prefix `own`.
    pub(crate) async fn start(
        caller: Caller,
        callers: Vec<Caller>,
        prefix: &str,
        own: &str,
        random: &mut Rng,
    ) -> Result<Self> {
        let log = caller.log.clone();
        let watch = LogWatch::start(caller.client.clone(), prefix.to_owned(), log.clone()).await?;
        // Imitate a client that has died: nothing renews this session. It must expire, but not
        // early.
        let dead = caller.open(TTL).await?;
        dead.acquire(&format!("{own}dead").parse()?, 1, None)
            .await?;

        let mut sessions = vec![dead];
        let stop_renewing = CancellationToken::new();
        let mut renewers = JoinSet::new();
        let mut workers = Vec::new();
        for (number, caller) in callers.into_iter().enumerate() {
            let session = caller.open(TTL).await?;
            let renewing = renew(session.clone(), stop_renewing.clone());
            let log = log.clone();
            renewers.spawn(async move { log.watch_over(renewing.await) });
            workers.push(Worker {
                session: LibrarySession(session.clone()),
                kept_prefix: format!("{own}kept/{number}/"),
                random: random.fork(),
            });
            sessions.push(session);
        }
        let workload = Workload {
            shared_prefix: format!("{prefix}shared/"),
            shared_scopes: workers.len() * SCOPES_PER_CLIENT,
            hot_scopes: None,
            kept_at_once: KEPT_AT_ONCE,
            pause_ms_max: Some(PAUSE_MS_MAX),
        };
        let on_failure = move |error| log.failed_in_background(&error);
        Ok(Self {
            caller,
            prefix: own.to_owned(),
            sessions,
            workers: Workers::start(&workload, workers, on_failure),
            stop_renewing,
            renewers,
            watch,
        })
    }

    /// Waits until the clients have received `count` more grants.
    pub(crate) async fn wait_for_grants(&self, count: u64) -> Result<()> {
        self.workers.wait_for_grants(count).await
    }

    /// Lets every client finish its request, records what became of the grants that they kept, and
    /// closes their sessions.
    pub(crate) async fn finish(self) -> Result<()> {
        let kept = self.workers.finish().await;
        let held = held(&self.caller, &self.prefix).await?;
        self.stop_renewing.cancel();
        // Check the kept grants only if no session has expired. An expired session loses its
        // grants, and that is not a fault.
        let are_alive = self.renewers.join_all().await.iter().all(Option::is_some);
        let kept = kept.filter(|_| are_alive);
        let is_whole = kept.is_some();
        for HeldGrant { scope, epoch, .. } in kept.unwrap_or_default() {
            let found = held.get(scope.as_str()).copied();
            self.caller.log.record(Event::Kept {
                scope,
                epoch,
                found,
            });
        }
        self.watch.end_here().await?;
        futures::future::try_join_all(self.sessions.iter().map(RecordedSession::close)).await?;
        wait::bounded("the watch has seen the whole log", self.watch.ended()).await??;
        match is_whole {
            true => Ok(()),
            false => Err(self.caller.log.background_failure().await),
        }
    }
}

pub(crate) async fn held(caller: &Caller, prefix: &str) -> Result<BTreeMap<String, Epoch>> {
    let mut held = BTreeMap::new();
    let prefix = prefix.to_owned();
    let request = v1::ListRequest {
        prefix,
        ..v1::ListRequest::default()
    };
    for state in caller.client.list_all(request).await?.scopes {
        held.insert(state.scope, Epoch::new(state.epoch.unwrap_or(0))?);
    }
    Ok(held)
}

/// Sends keepalives until `stop`, and then a last one.
pub(crate) async fn renew(session: RecordedSession, stop: CancellationToken) -> Result<()> {
    loop {
        let is_last = stop
            .run_until_cancelled(sleep(KEEPALIVE_INTERVAL))
            .await
            .is_none();
        session.keepalive().await?;
        if is_last {
            return Ok(());
        }
    }
}

/// A worker's session on the client library. It only records the answers to repeated requests, and
/// does not check them. The verdict checks them later, and can name the guarantee that was
/// violated.
struct LibrarySession(RecordedSession);

impl WorkerSession for LibrarySession {
    type Grant = HeldGrant;

    async fn acquire(
        &self,
        scope: &Scope,
        request_id: u64,
        purpose: Purpose<'_, HeldGrant>,
    ) -> Result<Option<HeldGrant>> {
        let result = match purpose {
            Purpose::Compete(stop) => self.compete(scope, request_id, stop).await,
            _ => self.0.acquire(scope, request_id, None).await,
        };
        match result.as_ref().err().and_then(refusal) {
            Some(Reason::ScopeHeld | Reason::EpochSuperseded) => Ok(None),
            _ => result.map(Some),
        }
    }

    async fn release(&self, grant: &HeldGrant) -> Result<()> {
        self.0.release(grant).await
    }
}

impl LibrarySession {
    /// Acquires a shared scope. If a retry is refused, the unanswered try before it may still be
    /// granted. The request is then repeated until it returns its grant, so that the worker never
    /// holds a grant without knowing it.
    async fn compete(
        &self,
        scope: &Scope,
        request_id: u64,
        stop: &CancellationToken,
    ) -> Result<HeldGrant> {
        let mut is_in_doubt = false;
        loop {
            let result = self.0.acquire(scope, request_id, None).await;
            let error = result.as_ref().err();
            is_in_doubt |= error.is_some_and(is_outcome_unknown);
            let is_held = error.and_then(refusal) == Some(Reason::ScopeHeld);
            if !is_held || !is_in_doubt || stop.is_cancelled() {
                return result;
            }
            sleep(Duration::from_millis(PAUSE_MS_MAX)).await;
        }
    }
}
