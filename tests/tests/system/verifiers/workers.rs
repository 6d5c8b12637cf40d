//! Workers that acquire and release at full speed, and show each certificate to the panel.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use epoch_client::Client;
use epoch_core::Incarnation;
use epoch_tests::wait;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::panel::{Panel, Sample};

/// The kinds of certificates: ordinary ones, and quorum certificates.
pub(super) const SIGNATURES: [u32; 2] = [1, 2];
const WORKERS: usize = 8;
const TTL: Duration = Duration::from_secs(60);

/// The running workers. Dropping this stops them.
pub(super) struct Workers {
    tasks: JoinSet<Result<()>>,
    shared: Arc<Shared>,
}

struct Shared {
    client: Client,
    panel: Panel,
    first_incarnation: Incarnation,
    /// The groups of the certificates of the first incarnation, and of a later one.
    groups: [&'static str; 2],
    verified: AtomicU64,
    expects_a_restore: AtomicBool,
}

impl Workers {
    pub(super) async fn start(
        client: &Client,
        panel: &Panel,
        groups: [&'static str; 2],
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            client: client.clone(),
            panel: panel.clone(),
            first_incarnation: client.status().await?.incarnation.parse()?,
            groups,
            verified: AtomicU64::new(0),
            expects_a_restore: AtomicBool::new(false),
        });
        let kinds = SIGNATURES.into_iter().cycle().take(WORKERS);
        let tasks = kinds.map(|signatures| Arc::clone(&shared).work(signatures));
        Ok(Self {
            tasks: tasks.collect(),
            shared,
        })
    }

    /// From now on, a worker whose call fails opens a new session.
    pub(super) fn expect_a_restore(&self) {
        self.shared.expects_a_restore.store(true, Ordering::Relaxed);
    }

    /// Waits until the panel has answered for `count` more fresh certificates.
    pub(super) async fn verify_more(&mut self, count: u64) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let verified = || shared.verified.load(Ordering::Relaxed);
        let goal = verified() + count;
        // Bound the wait for each certificate, not for all, so that a busy machine is no failure.
        while let before = verified()
            && before < goal
        {
            self.until(async || {
                ensure!(verified() > before, "no certificate after {before}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until `probe` succeeds. Fails at once if a worker has failed.
    pub(super) async fn until(&mut self, probe: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        tokio::select! {
            Some(ended) = self.tasks.join_next() => ended?.and_then(|()| bail!("a worker ended")),
            result = wait::until("the verifiers have answered", probe) => result,
        }
    }
}

impl Shared {
    async fn work(self: Arc<Self>, signatures: u32) -> Result<()> {
        loop {
            let Err(error) = self.work_in_one_session(signatures).await;
            let is_of_the_cluster = error.is::<epoch_client::Error>();
            if !(is_of_the_cluster && self.expects_a_restore.load(Ordering::Relaxed)) {
                return Err(error);
            }
        }
    }

    async fn work_in_one_session(&self, signatures: u32) -> Result<!> {
        let session = self.client.open_session(&"worker".parse()?, TTL).await?;
        let scope = format!("résumés/{}", Uuid::new_v4()).parse()?;
        loop {
            let grant = session.request(&scope).signatures(signatures).send();
            let grant = grant.await?;
            let group = self.groups[usize::from(grant.incarnation() != self.first_incarnation)];
            let sample = Sample::of(&grant, group, signatures);
            self.panel.verify(&sample).await?;
            self.verified.fetch_add(1, Ordering::Relaxed);
            grant.release().await?;
        }
    }
}
