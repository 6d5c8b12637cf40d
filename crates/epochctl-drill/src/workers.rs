//! The load generator of the drills and the system tests.
//!
//! Workers compete for shared scopes, repeat some acquires as after a lost answer, and keep some
//! grants to the end. This file decides which calls they make. A [`WorkerSession`] sends and records
//! those calls: in a drill through the client library, and in a system test as plain JSON or gRPC.

use std::time::Duration;

use anyhow::{Context as _, Result};
use epoch_core::Scope;
use fastrand::Rng;
use futures::future::try_join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::launcher::wait;

/// Once in this many requests, a worker acquires new scopes and keeps them.
const KEEP_EVERY: u64 = 16;
/// On average, one in this many acquires is repeated before its grant is released. The same share
/// is repeated after the release.
const REPEAT_ONE_IN: u8 = 8;

/// The open session in which one worker makes its calls. Any error ends that worker.
pub trait WorkerSession: Send + Sync + 'static {
    /// What an acquire returns.
    type Grant: Send + Sync;

    /// Acquires without waiting. Returns `None` for a refusal that is to be expected when workers
    /// compete.
    fn acquire(
        &self,
        scope: &Scope,
        request_id: u64,
        purpose: Purpose<'_, Self::Grant>,
    ) -> impl Future<Output = Result<Option<Self::Grant>>> + Send;

    /// Releases a grant.
    fn release(&self, grant: &Self::Grant) -> impl Future<Output = Result<()>> + Send;
}

/// Why a worker sends an acquire.
#[derive(Debug)]
pub enum Purpose<'a, Grant> {
    /// The worker wants to keep a new scope, which no other worker wants.
    Keep,
    /// The worker competes for a shared scope. Once the token is cancelled, it no longer needs the
    /// scope.
    Compete(&'a CancellationToken),
    /// The worker repeats the request that got this grant.
    RepeatWhileHeld(&'a Grant),
    /// The worker repeats a request whose grant it has released.
    RepeatAfterRelease,
}

/// What all workers of one load do.
#[derive(Debug, Clone)]
pub struct Workload {
    /// The prefix of the scopes that the workers compete for.
    pub shared_prefix: String,
    /// The number of shared scopes.
    pub shared_scopes: usize,
    /// If set, half of all picks go to this many shared scopes, so that some scopes are contended
    /// even if there are many.
    pub hot_scopes: Option<usize>,
    /// How many new scopes a worker acquires by concurrent calls, at least 1.
    pub kept_at_once: usize,
    /// The longest random pause between a worker's turns. With `None`, the workers run at full
    /// speed.
    pub pause_ms_max: Option<u64>,
}

/// The state that belongs to one worker.
#[derive(Debug)]
pub struct Worker<S> {
    /// The worker's session.
    pub session: S,
    /// The prefix of the scopes that the worker keeps. Those scopes must be free.
    pub kept_prefix: String,
    /// The source of the worker's random choices.
    pub random: Rng,
}

/// Running workers. Dropping this aborts them.
#[derive(Debug)]
pub struct Workers<Grant> {
    tasks: JoinSet<Option<Vec<Grant>>>,
    grants: watch::Receiver<u64>,
    stop: CancellationToken,
}

impl<Grant: Send + Sync + 'static> Workers<Grant> {
    /// Starts the workers. A worker that fails passes its error to `on_failure` at once.
    pub fn start<S: WorkerSession<Grant = Grant>>(
        workload: &Workload,
        workers: Vec<Worker<S>>,
        on_failure: impl Fn(anyhow::Error) + Clone + Send + 'static,
    ) -> Self {
        let (counter, grants) = watch::channel(0);
        let stop = CancellationToken::new();
        let mut tasks = JoinSet::new();
        for worker in workers {
            let task = Task {
                worker,
                workload: workload.clone(),
                grants: counter.clone(),
                stop: stop.clone(),
            };
            let on_failure = on_failure.clone();
            tasks.spawn(async move { task.run().await.map_err(on_failure).ok() });
        }
        Self {
            tasks,
            grants,
            stop,
        }
    }

    /// Waits until the workers have received `count` more grants, repeats included.
    pub async fn wait_for_grants(&self, count: u64) -> Result<()> {
        let mut grants = self.grants.clone();
        let target = *grants.borrow() + count;
        let waiting = grants.wait_for(|grants| *grants >= target);
        wait::bounded("the clients get grants", waiting)
            .await?
            .context("all clients have failed")?;
        Ok(())
    }

    /// Lets every worker finish its turn. Returns the grants that the workers kept, or `None` if
    /// any worker has failed.
    pub async fn finish(self) -> Option<Vec<Grant>> {
        self.stop.cancel();
        let mut all = Vec::new();
        for kept in self.tasks.join_all().await {
            all.extend(kept?);
        }
        Some(all)
    }
}

struct Task<S> {
    worker: Worker<S>,
    workload: Workload,
    grants: watch::Sender<u64>,
    stop: CancellationToken,
}

impl<S: WorkerSession> Task<S> {
    /// Runs one worker until it is stopped. Returns the grants that it has kept.
    async fn run(mut self) -> Result<Vec<S::Grant>> {
        let mut kept = Vec::new();
        let mut request_ids = 1..;
        while !self.stop.is_cancelled()
            && let Some(request_id) = request_ids.next()
        {
            if request_id % KEEP_EVERY == 1 {
                let further = request_ids.by_ref().take(self.workload.kept_at_once - 1);
                let acquires = further.chain([request_id]).map(|id| self.acquire_new(id));
                kept.extend(try_join_all(acquires).await?);
            } else {
                let scope = self.pick_shared_scope()?;
                self.acquire_and_release(&scope, request_id).await?;
            }
            if let Some(ms_max) = self.workload.pause_ms_max {
                sleep(Duration::from_millis(self.worker.random.u64(..=ms_max))).await;
            }
        }
        Ok(kept)
    }

    fn pick_shared_scope(&mut self) -> Result<Scope> {
        let random = &mut self.worker.random;
        let number = match self.workload.hot_scopes {
            Some(hot) if random.bool() => random.usize(..hot),
            _ => random.usize(..self.workload.shared_scopes),
        };
        Ok(format!("{}{number}", self.workload.shared_prefix).parse()?)
    }

    async fn acquire_new(&self, request_id: u64) -> Result<S::Grant> {
        let scope = format!("{}{request_id}", self.worker.kept_prefix).parse()?;
        let grant = self.acquire(&scope, request_id, Purpose::Keep).await?;
        grant.with_context(|| format!("the new scope {scope} was refused"))
    }

    async fn acquire_and_release(&mut self, scope: &Scope, request_id: u64) -> Result<()> {
        let purpose = Purpose::Compete(&self.stop);
        let Some(mut grant) = self.acquire(scope, request_id, purpose).await? else {
            return Ok(());
        };
        if self.worker.random.u8(..REPEAT_ONE_IN) == 0 {
            let purpose = Purpose::RepeatWhileHeld(&grant);
            let again = self.acquire(scope, request_id, purpose).await?;
            grant = again.unwrap_or(grant);
        }
        self.worker.session.release(&grant).await?;
        if self.worker.random.u8(..REPEAT_ONE_IN) == 0 {
            let purpose = Purpose::RepeatAfterRelease;
            self.acquire(scope, request_id, purpose).await?;
        }
        Ok(())
    }

    async fn acquire(
        &self,
        scope: &Scope,
        request_id: u64,
        purpose: Purpose<'_, S::Grant>,
    ) -> Result<Option<S::Grant>> {
        let session = &self.worker.session;
        let grant = session.acquire(scope, request_id, purpose).await?;
        if grant.is_some() {
            self.grants.send_modify(|grants| *grants += 1);
        }
        Ok(grant)
    }
}
