//! What every drill has: its recording, its random choices, its scopes and its clients.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use epoch_client::{Client, Endpoint, Grant, TrustFollower, TrustSettings};
use epoch_core::Scope;
use fastrand::Rng;
use tokio_util::task::TaskTracker;

use crate::access::Access;
use crate::caller::Caller;
use crate::load::Load;
use crate::recorder::Recorder;
use crate::settings::{CredentialFile, Settings};

/// The number of grants that counts as proof that a cluster serves.
const GRANTS_ENOUGH: u64 = 50;
/// How long the clients work undisturbed, so that the report has a latency to compare with.
const CALM: Duration = Duration::from_secs(1);
pub(crate) const KEEPS_LOCK: &str = "the drill keeps its lock, so that no other drill runs";

pub(crate) struct Run {
    pub(crate) log: Recorder,
    pub(crate) random: Rng,
    pub(crate) access: Access,
    /// The caller for the drill's own calls.
    pub(crate) caller: Caller,
    /// On a running cluster, the grant that keeps other drills out.
    pub(crate) lock: Option<Grant>,
    /// Whether a restart command may still take a node down.
    pub(crate) is_restart_pending: bool,
    /// The program `epoch-gateway`, if it is installed.
    pub(crate) gateway: Option<PathBuf>,
    pub(crate) credentials: Vec<CredentialFile>,
    pub(crate) prefix: String,
    /// Counts the scope names made so far, so that no round or load reuses a name.
    names: u32,
    clients: usize,
    load: Option<Load>,
}

async fn caller(access: &Access, log: &Recorder) -> Result<Caller> {
    let client = access.client(0)?;
    // Refetch quickly, because a drill changes keys far faster than a real resource has to expect.
    let settings = TrustSettings {
        refetch_after: Duration::from_millis(200),
        ..TrustSettings::default()
    };
    Ok(Caller {
        trust: TrustFollower::start(client.clone(), access.pin.clone(), settings).await?,
        client,
        log: log.clone(),
        holder: access.holder.clone(),
        open: Arc::default(),
        opening: TaskTracker::new(),
    })
}

impl Run {
    pub(crate) async fn new(
        log: Recorder,
        settings: &Settings,
        access: Access,
        prefix: String,
    ) -> Result<Self> {
        Ok(Self {
            caller: caller(&access, &log).await?,
            log,
            random: Rng::with_seed(settings.seed),
            access,
            lock: None,
            is_restart_pending: false,
            gateway: settings.target.gateway_program(),
            credentials: Vec::new(),
            prefix,
            names: 0,
            clients: settings.clients,
            load: None,
        })
    }

    /// Uses these endpoints from the next [`start_load`](Self::start_load) on.
    pub(crate) async fn move_to(&mut self, endpoints: Vec<Endpoint>) -> Result<()> {
        self.access.endpoints = endpoints;
        self.caller = caller(&self.access, &self.log).await?;
        Ok(())
    }

    pub(crate) fn client(&self) -> &Client {
        &self.caller.client
    }

    /// Asks the cluster whether this drill still holds the lock. Call this right before each fault,
    /// because the grant's loss signal reports a revoke only after the next keepalive.
    pub(crate) async fn confirm_lock(&self) -> Result<()> {
        match &self.lock {
            Some(lock) => match lock.certify().await {
                Ok(_certificate) => Ok(()),
                Err(error) => self.log.expect(KEEPS_LOCK, Err(error.into())),
            },
            None => Ok(()),
        }
    }

    /// A scope that this run has not used.
    pub(crate) fn new_scope(&mut self, name: &str) -> Result<Scope> {
        self.names += 1;
        Ok(format!("{}{name}-{}", self.prefix, self.names).parse()?)
    }

    /// Starts the clients, and lets them work for a moment. Every load competes for the same scopes,
    /// so that their epochs are compared across a rollback.
    pub(crate) async fn start_load(&mut self) -> Result<()> {
        let callers = (0..self.clients).map(|number| {
            Ok(Caller {
                client: self.access.client(number)?,
                ..self.caller.clone()
            })
        });
        let callers = callers.collect::<Result<_>>()?;
        let own = format!("{}/", self.new_scope("load")?);
        let load = Load::start(
            self.caller.clone(),
            callers,
            &self.prefix,
            &own,
            &mut self.random,
        );
        self.load = Some(load.await?);
        self.calm().await
    }

    /// Stops the clients, if they run.
    pub(crate) async fn finish_load(&mut self) -> Result<()> {
        match self.load.take() {
            Some(load) => load.finish().await,
            None => Ok(()),
        }
    }

    async fn grants(&self) -> Result<()> {
        let load = self.load.as_ref().context("no clients run")?;
        load.wait_for_grants(GRANTS_ENOUGH).await
    }

    pub(crate) async fn expect_grants(&self, what: &str) -> Result<()> {
        self.log.expect(what, self.grants().await)
    }

    /// Lets the clients work undisturbed.
    pub(crate) async fn calm(&self) -> Result<()> {
        tokio::join!(self.grants(), tokio::time::sleep(CALM)).0
    }

    /// Sleeps for a random time.
    pub(crate) async fn sleep_ms(&mut self, range: std::ops::RangeInclusive<u64>) {
        tokio::time::sleep(Duration::from_millis(self.random.u64(range))).await;
    }
}
