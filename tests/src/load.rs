//! Background load: clients that acquire and release through failovers, and record a history.
//!
//! The drills' load uses the client library. This one makes plain JSON and gRPC calls at any node,
//! so it also covers the JSON routes and forwarding.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{GrantHash, KeySet, RequestId, Verifier};
use epoch_lab::Recording;
use epoch_proto::v1::ReleaseRequest;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::json;
use tokio::task::JoinSet;

use crate::caller::FailoverCaller;
use crate::cluster::{Cluster, text};
use crate::{clock, eventually, grants, seed, wait};

const TTL: &str = "60s";
/// Far below [`TTL`], so that only a fault of the cluster can expire a session.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Half of all picks go to one in this many scopes, so that those are contended.
const HOT_SHARE: u32 = 50;
/// One in this many requests acquires a new scope and keeps it.
const KEEP_EVERY: u64 = 16;
/// The prefix of those scopes.
const KEPT: &str = "keep/";

/// Running clients, half over JSON and half over gRPC. A client fails if its session expires, or on
/// any answer that no failover explains.
#[derive(Debug)]
pub struct Load {
    state: Arc<LoadState>,
    clients: JoinSet<Result<LoadClient>>,
}

#[derive(Debug)]
struct LoadState {
    scopes: u32,
    /// Built once, so certificates must verify with the same keys across restarts.
    verifier: Verifier,
    grants: AtomicU64,
    stopped: AtomicBool,
}

impl Load {
    /// Starts `clients` clients that compete for `scopes` scopes on a ready cluster.
    pub async fn start(cluster: &Cluster, clients: u64, scopes: u32) -> Result<Self> {
        let state = Arc::new(LoadState {
            scopes,
            verifier: verifier(cluster).await?,
            grants: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            let mut caller = FailoverCaller::new(cluster, number % 2 == 1)?;
            let open_id = uuid::Uuid::new_v4();
            let open =
                json!({ "holder": format!("load-{number}"), "ttl": TTL, "open_id": open_id });
            let opened = caller.post("/v1/sessions", &open).await?;
            let client = LoadClient {
                state: Arc::clone(&state),
                caller,
                session: text(&opened, "session_id")?.to_owned(),
                random: seed::rng(number)?,
                history: Recording::default(),
                kept: BTreeMap::new(),
            };
            tasks.spawn(client.run());
        }
        Ok(Self {
            state,
            clients: tasks,
        })
    }

    /// Runs four clients over `scopes` scopes for 50 grants.
    pub async fn burst(cluster: &Cluster, scopes: u32) -> Result<Recording> {
        let mut load = Self::start(cluster, 4, scopes).await?;
        load.wait_for_grants(50).await?;
        load.finish(cluster).await
    }

    /// Waits until the clients have received `count` more grants, and checks that none has failed.
    pub async fn wait_for_grants(&mut self, count: u64) -> Result<()> {
        let target = self.state.grants.load(Relaxed) + count;
        let mut ended = None;
        eventually!({
            ended = self.clients.try_join_next();
            ended.is_some() || self.state.grants.load(Relaxed) >= target
        });
        ended.map_or(Ok(()), |client| client?.map(drop))
    }

    /// Lets every client finish its request. Checks the promises over their history, and that the
    /// cluster still has every grant that they kept.
    pub async fn finish(self, cluster: &Cluster) -> Result<Recording> {
        self.state.stopped.store(true, Relaxed);
        let clients = wait::all(self.clients).await?;
        let held = grants::held(&cluster.leader_client().await?, KEPT).await?;
        let mut history = Recording::default();
        for client in clients {
            history.append(client.history);
            for (scope, epoch) in &client.kept {
                ensure!(held.get(scope) == Some(epoch), "{scope} lost epoch {epoch}");
            }
        }
        history.check()?;
        Ok(history)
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

#[derive(Debug)]
struct LoadClient {
    state: Arc<LoadState>,
    caller: FailoverCaller,
    session: String,
    random: StdRng,
    history: Recording,
    /// The epochs of the scopes that this client never releases.
    kept: BTreeMap<String, u64>,
}

impl LoadClient {
    async fn run(mut self) -> Result<Self> {
        let keepalive = format!("/v1/sessions/{}/keepalive", self.session);
        let mut renewed = clock::boot();
        let mut request_id = 0;
        while !self.state.stopped.load(Relaxed) {
            if clock::boot() > renewed + KEEPALIVE_INTERVAL {
                renewed = clock::boot();
                self.caller.post(&keepalive, &json!({})).await?;
            }
            request_id += 1;
            if request_id % KEEP_EVERY == 1 {
                let scope = format!("{KEPT}{}", uuid::Uuid::new_v4());
                let epoch = self.acquire(&scope, request_id).await?;
                self.kept
                    .insert(scope, epoch.context("a new scope was refused")?);
            } else {
                let share = if self.random.random() { HOT_SHARE } else { 1 };
                let number = self
                    .random
                    .random_range(0..self.state.scopes.div_ceil(share));
                self.cycle(&format!("load/{number}"), request_id).await?;
            }
        }
        Ok(self)
    }

    /// Acquires and releases a scope. Sometimes repeats the acquire, as after a lost answer.
    async fn cycle(&mut self, scope: &str, request_id: u64) -> Result<()> {
        let Some(epoch) = self.acquire(scope, request_id).await? else {
            return Ok(());
        };
        if self.random.random_ratio(1, 8) {
            self.caller.switch_node();
            let again = self.acquire(scope, request_id).await?;
            ensure!(again == Some(epoch), "{scope}: {epoch}, then {again:?}");
        }
        let release = ReleaseRequest {
            scope: scope.to_owned(),
            session_id: self.session.clone(),
            epoch,
        };
        if let Some(reason) = self.caller.release(&release).await? {
            // An earlier attempt released the scope, and another client has acquired it since.
            ensure!(reason == "EPOCH_SUPERSEDED", "release of {scope}: {reason}");
        }
        if self.random.random_ratio(1, 8) {
            let again = self.acquire(scope, request_id).await?;
            ensure!(again.is_none(), "{scope}: {again:?} after the release");
        }
        Ok(())
    }

    /// Acquires a scope, verifies the certificate and records it. Returns the epoch, if granted.
    async fn acquire(&mut self, scope: &str, request_id: u64) -> Result<Option<u64>> {
        let (answer, span) = self
            .caller
            .acquire(scope, &self.session, request_id)
            .await?;
        let certificate = match answer.as_deref().map_err(String::as_str) {
            Ok(token) => self.state.verifier.verify(token, clock::unix_ms())?,
            Err("SCOPE_HELD" | "EPOCH_SUPERSEDED") => return Ok(None),
            Err(reason) => bail!("acquire of {scope}: {reason}"),
        };
        let (session, request_id) = (self.session.parse()?, RequestId::new(request_id)?);
        let hash = certificate.grant().map(|grant| grant.hash);
        ensure!(certificate.scope().as_str() == scope);
        ensure!(hash == Some(GrantHash::of(&session, Some(request_id))));
        self.history
            .acquired(&certificate, session, request_id, span);
        self.state.grants.fetch_add(1, Relaxed);
        Ok(Some(certificate.epoch().get()))
    }
}
