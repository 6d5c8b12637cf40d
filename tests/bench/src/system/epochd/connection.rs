//! epochd's calls, in plain gRPC.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_proto::v1;
use epochctl_drill::launcher::wait;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};

use crate::system::grpc::Channel;
use crate::system::{Connection, Held};

const OPEN: &str = "/epochd.v1.SessionService/Open";
const KEEP_ALIVE: &str = "/epochd.v1.SessionService/KeepAlive";
const ACQUIRE: &str = "/epochd.v1.EpochService/Acquire";
const ACQUIRE_MANY: &str = "/epochd.v1.EpochService/AcquireMany";
const RELEASE: &str = "/epochd.v1.EpochService/Release";
const STATUS: &str = "/epochd.v1.ClusterService/Status";
const BACKUP: &str = "/epochd.v1.ClusterService/Backup";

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

    pub(super) fn request(&self, scope: String) -> v1::AcquireRequest {
        v1::AcquireRequest {
            scope,
            session_id: self.id(),
            request_id: self.request_ids(1),
            ..Default::default()
        }
    }
}

pub(super) fn held(grant: v1::Grant) -> Result<Held> {
    ensure!(!grant.certificate.is_empty(), "a grant has no certificate");
    Ok(Held {
        key: grant.scope.into_bytes(),
        epoch: grant.epoch,
    })
}

#[derive(Clone)]
pub(crate) struct EpochdConnection(Channel);

impl EpochdConnection {
    async fn status(&mut self) -> Result<v1::StatusResponse> {
        self.0.call(STATUS, v1::StatusRequest {}).await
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
        let request = v1::ReleaseRequest {
            scope: String::from_utf8(held.key)?,
            epoch: held.epoch,
            session_id: session.id(),
        };
        let answer: v1::ReleaseResponse = self.0.call(RELEASE, request).await?;
        ensure!(answer.released, "a release found no grant");
        Ok(())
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
}
