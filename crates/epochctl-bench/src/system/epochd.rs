//! epochd as a system under test.

mod library;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_client::Client;
use epoch_proto::v1;
use epochctl_drill::launcher::proxy::{Pass, Proxies};
use epochctl_drill::launcher::{LocalCluster, wait};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};

pub(crate) use self::library::LibraryCaller;
use super::cluster::CONNECTIONS_MAX;
use super::grpc::Channel;
use super::{Cluster, Connection, Held, NODES, RetryingClient, System};
use crate::Settings;

const OPEN: &str = "/epochd.v1.SessionService/Open";
const KEEP_ALIVE: &str = "/epochd.v1.SessionService/KeepAlive";
const CLOSE: &str = "/epochd.v1.SessionService/Close";
const ACQUIRE: &str = "/epochd.v1.EpochService/Acquire";
const ACQUIRE_MANY: &str = "/epochd.v1.EpochService/AcquireMany";
const RELEASE: &str = "/epochd.v1.EpochService/Release";
const WATCH: &str = "/epochd.v1.EpochService/Watch";
const STATUS: &str = "/epochd.v1.ClusterService/Status";
const RAISE_FORMAT: &str = "/epochd.v1.ClusterService/RaiseFormat";
const BACKUP: &str = "/epochd.v1.ClusterService/Backup";

pub(crate) struct Epochd {
    pub(crate) cluster: LocalCluster,
    _proxies: Proxies,
}

/// epochd numbers its nodes from 1.
pub(crate) fn id(node: u16) -> u64 {
    u64::from(node) + 1
}

impl System for Epochd {
    type Connection = EpochdConnection;
    type Client = Client;
    type BatchingCaller = LibraryCaller;

    fn create(settings: &Settings) -> Result<Self> {
        let mut cluster = LocalCluster::init_in(&settings.data, &settings.epochd, NODES)?;
        cluster.launcher = settings.launcher();
        let mut proxies = Proxies::default();
        if let Some(round_trip) = settings.round_trip {
            proxies = Proxies::install_between(&mut cluster)?;
            proxies.pass(Pass::Far(round_trip));
        }
        Ok(Self {
            cluster,
            _proxies: proxies,
        })
    }

    fn start(&mut self, node: u16) -> Result<()> {
        self.cluster.start_node(id(node))
    }

    fn kill(&mut self, node: u16) -> Result<()> {
        self.cluster.kill(id(node))
    }

    fn is_running(&mut self, node: u16) -> Result<bool> {
        self.cluster.is_running(id(node))
    }

    fn pid(&self, node: u16) -> Result<u32> {
        self.cluster.pid(id(node))
    }

    fn address(&self, node: u16) -> Result<String> {
        let [client, ..] = self.cluster.addresses(id(node))?;
        Ok(client)
    }

    fn log(&self, node: u16) -> Result<String> {
        self.cluster.raw_log(id(node))
    }

    async fn batching_callers(cluster: &Cluster<Self>, count: usize) -> Result<Vec<LibraryCaller>> {
        LibraryCaller::sharing(cluster, CONNECTIONS_MAX, cluster.sessions(count).await?)
    }
}

impl Cluster<Epochd> {
    /// The nodes' client addresses. The leader comes first, because the rivals' clients know their
    /// leader too.
    fn endpoints(&self) -> Result<Vec<String>> {
        let addresses = self.roles().map(|node| self.nodes.address(node));
        addresses.into_iter().collect()
    }

    /// An application's client.
    pub(crate) fn library_client(&self) -> Result<Client> {
        RetryingClient::connect(&self.endpoints()?)
    }

    /// The environment variable by which the packages and `epochctl` find the nodes.
    pub(crate) fn endpoints_variable(&self) -> Result<(&'static str, String)> {
        Ok(("EPOCHCTL_ENDPOINTS", self.endpoints()?.join(",")))
    }
}

/// A session. Its clones share the request ids.
#[derive(Clone)]
pub(crate) struct Session(Arc<(String, AtomicU64)>);

impl Session {
    fn id(&self) -> String {
        self.0.0.clone()
    }

    /// Reserves `count` new request ids, and returns the first.
    fn request_ids(&self, count: usize) -> u64 {
        self.0.1.fetch_add(count as u64, Ordering::Relaxed)
    }

    pub(crate) fn request(&self, scope: String) -> v1::AcquireRequest {
        v1::AcquireRequest {
            scope,
            session_id: self.id(),
            request_id: self.request_ids(1),
            ..Default::default()
        }
    }

    fn release(&self, held: Held) -> Result<v1::ReleaseRequest> {
        Ok(v1::ReleaseRequest {
            scope: String::from_utf8(held.key)?,
            epoch: held.epoch,
            session_id: self.id(),
        })
    }
}

fn released(answer: v1::ReleaseResponse) -> Result<()> {
    ensure!(answer.released, "a release found no grant");
    Ok(())
}

fn held(grant: v1::Grant) -> Result<Held> {
    ensure!(!grant.certificate.is_empty(), "a grant has no certificate");
    Ok(Held {
        key: grant.scope.into_bytes(),
        epoch: grant.epoch,
    })
}

#[derive(Clone)]
pub(crate) struct EpochdConnection(Channel);

impl EpochdConnection {
    pub(crate) async fn status(&mut self) -> Result<v1::StatusResponse> {
        self.0.call(STATUS, v1::StatusRequest {}).await
    }

    /// Closes a session, which releases its grants.
    pub(crate) async fn close(&mut self, session: &Session) -> Result<()> {
        let session_id = session.id();
        let answer: v1::CloseResponse = self.0.call(CLOSE, v1::CloseRequest { session_id }).await?;
        ensure!(answer.closed, "a session has ended by itself");
        Ok(())
    }

    pub(crate) async fn raise_format(&mut self, format: u32) -> Result<()> {
        let request = v1::RaiseFormatRequest { format };
        let _: v1::RaiseFormatResponse = self.0.call(RAISE_FORMAT, request).await?;
        Ok(())
    }

    /// Makes the node write a snapshot, by asking for a backup. Returns when it is written.
    pub(crate) async fn snapshot(mut self) -> Result<()> {
        let mut chunks = self
            .0
            .answers(BACKUP, v1::BackupRequest { stale: true })
            .await?;
        let first = chunks.next::<v1::BackupResponse>().await?;
        first.map(drop).context("a backup is empty")
    }
}

impl Connection for EpochdConnection {
    type Session = Session;

    fn over(channel: Channel) -> Self {
        Self(channel)
    }

    async fn leads(&mut self) -> Result<bool> {
        let status = self.status().await?;
        match status.not_ready {
            Some(why) => bail!("a node is not ready: {why}"),
            None => Ok(status.leader == Some(status.node)),
        }
    }

    async fn term(&mut self) -> Result<u64> {
        let status = self.status().await?;
        Ok(status.term)
    }

    async fn open_for(&mut self, ttl: Duration) -> Result<Session> {
        let request = v1::OpenRequest {
            holder: "bench".to_owned(),
            ttl: Some(ttl.try_into()?),
            ..Default::default()
        };
        let v1::Session { session_id, .. } = self.0.call(OPEN, request).await?;
        Ok(Session(Arc::new((session_id, AtomicU64::new(1)))))
    }

    async fn acquire(&mut self, session: &Session, scope: String) -> Result<Held> {
        let request = session.request(scope);
        held(self.0.call(ACQUIRE, request).await?)
    }

    async fn acquire_many(&mut self, session: &Session, scopes: Vec<String>) -> Result<()> {
        let count = scopes.len();
        let request = v1::AcquireManyRequest {
            scopes,
            session_id: session.id(),
            request_id: session.request_ids(count),
            ..Default::default()
        };
        let v1::AcquireManyResponse { grants } = self.0.call(ACQUIRE_MANY, request).await?;
        ensure!(grants.len() == count, "grants are missing from an answer");
        grants
            .into_iter()
            .try_for_each(|grant| held(grant).map(drop))
    }

    async fn release(&mut self, session: &Session, held: Held) -> Result<()> {
        released(self.0.call(RELEASE, session.release(held)?).await?)
    }

    async fn lock(&mut self, session: &Session, scope: String) -> Result<Held> {
        let mut request = session.request(scope);
        request.wait = Some(wait::BOUND.try_into()?);
        held(self.0.call(ACQUIRE, request).await?)
    }

    async fn unlock(&mut self, session: &Session, held: Held) -> Result<()> {
        self.release(session, held).await
    }

    async fn keep_alive(
        &mut self,
        sessions: impl Stream<Item = Session> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<()>>> {
        let requests = sessions.map(|session| v1::KeepAliveRequest {
            session_id: session.id(),
            ..Default::default()
        });
        let answers = self.0.stream(KEEP_ALIVE, requests).await?.into_stream();
        let renewals = answers.map(|answer| {
            let v1::KeepAliveResponse { ttl, message, .. } = answer?;
            let refusal = || format!("a keepalive was refused: {}", message.unwrap_or_default());
            ttl.map(drop).with_context(refusal)
        });
        Ok(renewals.boxed())
    }

    async fn watch(&mut self, prefix: &str) -> Result<BoxStream<'static, Result<usize>>> {
        let request = v1::WatchRequest {
            prefix: prefix.to_owned(),
            ..Default::default()
        };
        let answers = self.0.answers(WATCH, request).await?;
        let answers = answers.into_stream::<v1::WatchResponse>();
        Ok(answers.map(|answer| Ok(answer?.events.len())).boxed())
    }
}
