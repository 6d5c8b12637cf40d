//! The clients that work throughout a drill. They compete for a few scopes, repeat some acquires as
//! after a lost answer, and keep some grants to the end.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use epoch_client::v1;
use epoch_core::{Epoch, Reason, Scope};
use epoch_lab::Event;
use epoch_launcher::wait;
use fastrand::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::caller::{Caller, HeldGrant, RecordedSession, is_outcome_unknown, refusal};
use crate::log_watch::LogWatch;

/// Short, so that the drills' pauses outlast it, and long enough to find the next leader.
pub(crate) const TTL: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause between a client's acquires. It keeps the load light enough for a cluster in use.
const PAUSE_MS_MAX: u64 = 20;
/// Few, so that clients collide and each scope has many handovers.
const SCOPES_PER_CLIENT: usize = 2;
/// Once in this many requests, a client acquires new scopes and keeps them.
const KEEP_EVERY: u64 = 16;
/// Those calls are concurrent, so that they travel in one message.
const KEPT_AT_ONCE: usize = 3;

pub(crate) struct Load {
    caller: Caller,
    prefix: String,
    sessions: Vec<RecordedSession>,
    grants: watch::Receiver<u64>,
    stop_working: CancellationToken,
    stop_renewing: CancellationToken,
    workers: JoinSet<Option<Vec<HeldGrant>>>,
    renewers: JoinSet<Option<()>>,
    watch: LogWatch,
}

impl Load {
    /// Starts a worker for each caller. All scopes begin with `prefix`, whose log `caller` watches.
    /// Those that stay held begin with `own`.
    pub(crate) async fn start(
        caller: Caller,
        callers: Vec<Caller>,
        prefix: &str,
        own: &str,
        random: &mut Rng,
    ) -> Result<Self> {
        let log = caller.log.clone();
        let (counter, grants) = watch::channel(0);
        let mut load = Self {
            watch: LogWatch::start(caller.client.clone(), prefix.to_owned(), log.clone()).await?,
            caller,
            prefix: own.to_owned(),
            sessions: Vec::new(),
            grants,
            stop_working: CancellationToken::new(),
            stop_renewing: CancellationToken::new(),
            workers: JoinSet::new(),
            renewers: JoinSet::new(),
        };
        // A dead client: its session must expire, but not early.
        let dead = load.caller.open(TTL).await?;
        dead.acquire(&format!("{own}dead").parse()?, 1, None)
            .await?;
        load.sessions.push(dead);
        let scopes = callers.len() * SCOPES_PER_CLIENT;
        for (number, caller) in callers.into_iter().enumerate() {
            let session = caller.open(TTL).await?;
            let renewing = renew(session.clone(), load.stop_renewing.clone());
            let worker = Worker {
                session: session.clone(),
                shared: format!("{prefix}shared/"),
                own: format!("{own}kept/{number}/"),
                scopes,
                random: random.fork(),
                grants: counter.clone(),
            };
            let working = worker.run(load.stop_working.clone());
            let (of_renewer, of_worker) = (log.clone(), log.clone());
            load.renewers
                .spawn(async move { of_renewer.watch_over(renewing.await) });
            load.workers
                .spawn(async move { of_worker.watch_over(working.await) });
            load.sessions.push(session);
        }
        Ok(load)
    }

    /// Waits until the clients have received `count` more grants.
    pub(crate) async fn wait_for_grants(&self, count: u64) -> Result<()> {
        let mut grants = self.grants.clone();
        let target = *grants.borrow() + count;
        let waiting = grants.wait_for(|grants| *grants >= target);
        wait::bounded("the clients get grants", waiting)
            .await?
            .context("all clients have failed")?;
        Ok(())
    }

    /// Lets every client finish its request, records what became of the grants that they kept, and
    /// closes their sessions.
    pub(crate) async fn finish(self) -> Result<()> {
        self.stop_working.cancel();
        let kept = self.workers.join_all().await;
        let held = held(&self.caller, &self.prefix).await?;
        self.stop_renewing.cancel();
        // If a session has expired, its grants are rightly gone.
        let are_alive = self.renewers.join_all().await.iter().all(Option::is_some);
        let is_whole = are_alive && kept.iter().all(Option::is_some);
        for HeldGrant { scope, epoch, .. } in
            kept.into_iter().flatten().flatten().filter(|_| is_whole)
        {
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
    let (mut held, prefix) = (BTreeMap::new(), prefix.to_owned());
    let mut request = v1::ListRequest {
        prefix,
        limit: 1_000,
        ..v1::ListRequest::default()
    };
    loop {
        let page = caller.client.list(request.clone()).await?;
        for state in page.scopes {
            held.insert(state.scope, Epoch::new(state.epoch.unwrap_or(0))?);
        }
        request.page = page.next_page;
        if request.page.is_none() {
            return Ok(held);
        }
    }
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

struct Worker {
    session: RecordedSession,
    /// The prefix of the scopes that all workers compete for.
    shared: String,
    /// The prefix of the scopes that this worker keeps.
    own: String,
    scopes: usize,
    random: Rng,
    grants: watch::Sender<u64>,
}

impl Worker {
    /// Returns the grants that it has kept.
    async fn run(mut self, stop: CancellationToken) -> Result<Vec<HeldGrant>> {
        let mut kept = Vec::new();
        let mut request_ids = 1..;
        while let Some(request_id) = request_ids.next().filter(|_| !stop.is_cancelled()) {
            if request_id % KEEP_EVERY == 1 {
                let ids = request_ids
                    .by_ref()
                    .take(KEPT_AT_ONCE - 1)
                    .chain([request_id]);
                kept.extend(
                    futures::future::try_join_all(ids.map(|id| self.acquire_new(id))).await?,
                );
            } else {
                let scope = format!("{}{}", self.shared, self.random.usize(..self.scopes));
                self.cycle(&scope.parse()?, request_id, &stop).await?;
            }
            sleep(Duration::from_millis(self.random.u64(..=PAUSE_MS_MAX))).await;
        }
        Ok(kept)
    }

    async fn acquire_new(&self, request_id: u64) -> Result<HeldGrant> {
        let scope = format!("{}{request_id}", self.own).parse()?;
        let grant = self.acquire(&scope, request_id).await?;
        grant.with_context(|| format!("the new scope {scope} was refused"))
    }

    /// Acquires and releases. One time in eight, repeats the acquire before or after the release.
    async fn cycle(
        &mut self,
        scope: &Scope,
        request_id: u64,
        stop: &CancellationToken,
    ) -> Result<()> {
        let Some(mut grant) = self.compete(scope, request_id, stop).await? else {
            return Ok(());
        };
        if self.random.u8(..8) == 0 {
            grant = self.acquire(scope, request_id).await?.unwrap_or(grant);
        }
        self.session.release(&grant).await?;
        if self.random.u8(..8) == 0 {
            self.acquire(scope, request_id).await?;
        }
        Ok(())
    }

    /// Acquires a shared scope. If a retry is refused, the unanswered attempt before it may still be
    /// granted. The request is then repeated until it has its grant, so that none is held unawares.
    async fn compete(
        &self,
        scope: &Scope,
        request_id: u64,
        stop: &CancellationToken,
    ) -> Result<Option<HeldGrant>> {
        let mut is_in_doubt = false;
        loop {
            let result = self.session.acquire(scope, request_id, None).await;
            let error = result.as_ref().err();
            is_in_doubt |= error.is_some_and(is_outcome_unknown);
            let is_held = error.and_then(refusal) == Some(Reason::ScopeHeld);
            if !is_held || !is_in_doubt || stop.is_cancelled() {
                return self.count(result);
            }
            sleep(Duration::from_millis(PAUSE_MS_MAX)).await;
        }
    }

    async fn acquire(&self, scope: &Scope, request_id: u64) -> Result<Option<HeldGrant>> {
        self.count(self.session.acquire(scope, request_id, None).await)
    }

    /// Counts a grant. `None` for the refusals that competition explains.
    fn count(&self, result: Result<HeldGrant>) -> Result<Option<HeldGrant>> {
        match result {
            Ok(grant) => {
                self.grants.send_modify(|grants| *grants += 1);
                Ok(Some(grant))
            }
            Err(error) => match refusal(&error) {
                Some(Reason::ScopeHeld | Reason::EpochSuperseded) => Ok(None),
                _ => Err(error),
            },
        }
    }
}
