//! Runs the drills' workers at full speed, over plain JSON and gRPC calls at any node. Unlike the
//! client library, these calls also exercise the JSON routes and the forwarding by followers.

mod failover_caller;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{Certificate, GrantHash, KeySet, RequestId, Scope, SessionId, Verifier};
use epoch_lab::Recording;
use epoch_proto::v1::ReleaseRequest;
use epochctl_drill::workers::{Purpose, Worker, WorkerSession, Workers, Workload};
use parking_lot::Mutex;
use rand::RngExt as _;
use serde_json::json;
use tokio::sync::mpsc;
use uuid::Uuid;

use self::failover_caller::FailoverCaller;
use crate::cluster::{Cluster, text};
use crate::{clock, grants, seed, wait};

const TTL: &str = "60s";
/// The time between keepalives. It is far below [`TTL`], so that a session can expire only through
/// a fault of the cluster.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// One in this many scopes is hot.
const HOT_SHARE: usize = 50;
/// The prefix of the scopes that the clients acquire and never release.
const KEPT: &str = "keep/";

/// A set of running clients, half of which use JSON and half gRPC. A client fails if its session
/// expires, or if it gets an answer that a failover cannot explain.
#[derive(Debug)]
pub struct Load {
    workers: Workers<Certificate>,
    /// The clients' errors. The channel has room only for the first error.
    failures: mpsc::Receiver<anyhow::Error>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The verifier is built once, so certificates must verify with the same keys across restarts.
    verifier: Verifier,
    recording: Mutex<Recording>,
}

impl Load {
    /// Starts `clients` clients that compete for `scopes` scopes on a ready cluster.
    pub async fn start(cluster: &Cluster, clients: u64, scopes: usize) -> Result<Self> {
        let shared = Arc::new(Shared {
            verifier: verifier(cluster).await?,
            recording: Mutex::default(),
        });
        let mut workers = Vec::new();
        for number in 0..clients {
            workers.push(Worker {
                session: PlainSession::open(cluster, number, Arc::clone(&shared)).await?,
                kept_prefix: format!("{KEPT}{}/", Uuid::new_v4()),
                random: fastrand::Rng::with_seed(seed::rng(number)?.random()),
            });
        }
        let workload = Workload {
            shared_prefix: "load/".to_owned(),
            shared_scopes: scopes,
            hot_scopes: Some(scopes.div_ceil(HOT_SHARE)),
            kept_at_once: 1,
            pause_ms_max: None,
        };
        let (failed, failures) = mpsc::channel(1);
        let workers = Workers::start(&workload, workers, move |error| {
            drop(failed.try_send(error))
        });
        Ok(Self {
            workers,
            failures,
            shared,
        })
    }

    /// Runs four clients over `scopes` scopes for 50 grants.
    pub async fn burst(cluster: &Cluster, scopes: usize) -> Result<Recording> {
        let mut load = Self::start(cluster, 4, scopes).await?;
        load.wait_for_grants(50).await?;
        load.finish(cluster).await
    }

    /// Waits until the clients have received `count` more grants, and checks that none has failed.
    pub async fn wait_for_grants(&mut self, count: u64) -> Result<()> {
        tokio::select! {
            biased;
            Some(error) = self.failures.recv() => Err(error),
            result = self.workers.wait_for_grants(count) => result,
        }
    }

    /// Lets every client finish its request. Checks the promises over their recording, and that the
    /// cluster still has every grant that they kept.
    pub async fn finish(mut self, cluster: &Cluster) -> Result<Recording> {
        let Some(kept) = self.workers.finish().await else {
            return Err(self.failures.try_recv().context("a client has failed")?);
        };
        let held = grants::held(&cluster.leader_client().await?, KEPT).await?;
        for grant in kept {
            let scope = grant.scope().as_str();
            let epoch = grant.epoch().get();
            ensure!(
                held.get(scope) == Some(&epoch),
                "{scope} lost epoch {epoch}"
            );
        }
        let recording = std::mem::take(&mut *self.shared.recording.lock());
        recording.check()?;
        Ok(recording)
    }
}

/// Waits until the leader serves the keys of all nodes. Returns a verifier with those keys.
pub async fn verifier(cluster: &Cluster) -> Result<Verifier> {
    let client = cluster.leader_client().await?;
    wait::until("the keys of all nodes are served", async || {
        let jwks = client.get("/.well-known/jwks.json", &[]).await?.ok_text()?;
        let keys = KeySet::from_jwks(jwks.as_bytes())?;
        ensure!(keys.len() == cluster.ids().len());
        let status = client.cluster().await?;
        Ok(Verifier::new(text(&status, "cluster_id")?.parse()?, keys))
    })
    .await
}

struct PlainSession {
    id: SessionId,
    caller: FailoverCaller,
    /// When the last keepalive was sent, on the boot clock.
    renewed: Mutex<Duration>,
    shared: Arc<Shared>,
}

impl PlainSession {
    async fn open(cluster: &Cluster, number: u64, shared: Arc<Shared>) -> Result<Self> {
        let caller = FailoverCaller::new(cluster, number % 2 == 1)?;
        let holder = format!("load-{number}");
        let open = json!({ "holder": holder, "ttl": TTL, "open_id": Uuid::new_v4() });
        let opened = caller.post("/v1/sessions", &open).await?;
        Ok(Self {
            id: text(&opened, "session_id")?.parse()?,
            caller,
            renewed: Mutex::new(clock::boot()),
            shared,
        })
    }

    async fn renew_if_due(&self) -> Result<()> {
        if clock::since(*self.renewed.lock()) > KEEPALIVE_INTERVAL {
            *self.renewed.lock() = clock::boot();
            let keepalive = format!("/v1/sessions/{}/keepalive", self.id);
            self.caller.post(&keepalive, &json!({})).await?;
        }
        Ok(())
    }

    /// Acquires a scope, verifies the certificate and records it.
    async fn acquire_verified(
        &self,
        scope: &Scope,
        request_id: u64,
    ) -> Result<Option<Certificate>> {
        let session = self.id.to_string();
        let call = self.caller.acquire(scope.as_str(), &session, request_id);
        let (answer, span) = call.await?;
        let certificate = match answer.as_deref().map_err(String::as_str) {
            Ok(token) => self.shared.verifier.verify(token, clock::unix_ms())?,
            Err("SCOPE_HELD" | "EPOCH_SUPERSEDED") => return Ok(None),
            Err(reason) => bail!("acquire of {scope}: {reason}"),
        };
        let request_id = RequestId::new(request_id)?;
        let hash = certificate.grant().map(|grant| grant.hash);
        ensure!(certificate.scope() == scope);
        ensure!(hash == Some(GrantHash::of(&self.id, Some(request_id))));
        let mut recording = self.shared.recording.lock();
        recording.acquired(&certificate, self.id, request_id, span);
        Ok(Some(certificate))
    }
}

impl WorkerSession for PlainSession {
    type Grant = Certificate;

    async fn acquire(
        &self,
        scope: &Scope,
        request_id: u64,
        purpose: Purpose<'_, Certificate>,
    ) -> Result<Option<Certificate>> {
        match purpose {
            Purpose::Keep | Purpose::Compete(_) => {
                self.renew_if_due().await?;
                self.acquire_verified(scope, request_id).await
            }
            Purpose::RepeatWhileHeld(held) => {
                self.caller.switch_node();
                let grant = self.acquire_verified(scope, request_id).await?;
                let epoch = held.epoch();
                let again = grant.as_ref().map(Certificate::epoch);
                ensure!(again == Some(epoch), "{scope}: {epoch}, then {again:?}");
                Ok(grant)
            }
            Purpose::RepeatAfterRelease => {
                let again = self.acquire_verified(scope, request_id).await?;
                ensure!(again.is_none(), "{scope}: {again:?} after the release");
                Ok(None)
            }
        }
    }

    async fn release(&self, grant: &Certificate) -> Result<()> {
        let scope = grant.scope();
        let release = ReleaseRequest {
            scope: scope.to_string(),
            session_id: self.id.to_string(),
            epoch: grant.epoch().get(),
        };
        if let Some(reason) = self.caller.release(&release).await? {
            // An earlier try released the scope, and another client has acquired it since.
            ensure!(reason == "EPOCH_SUPERSEDED", "release of {scope}: {reason}");
        }
        Ok(())
    }
}
