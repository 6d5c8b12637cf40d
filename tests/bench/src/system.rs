//! Defines the traits of a system under test: how its processes are run, and its calls, which are
//! named after epochd's calls.
//!
//! Architecture invariant: every call checks its answer, so a refusal is never counted as an
//! operation.

pub(crate) mod cluster;
pub(crate) mod epochd;
pub(crate) mod etcd;
mod grpc;

use std::time::Duration;

use anyhow::Result;
use futures::Stream;
use futures::stream::BoxStream;

use self::grpc::Channel;
use crate::settings::Settings;

/// The number of nodes in a cluster. The nodes are numbered from 0.
pub(crate) const NODES: u16 = 3;
/// A TTL that outlasts every run, so that a shape need not send keepalives.
const SESSION_TTL: Duration = Duration::from_secs(24 * 3_600);

/// The session type of a system.
pub(crate) type SessionOf<S> = <<S as System>::Connection as Connection>::Session;

/// Three nodes on loopback, with default settings. Dropping them kills them and removes their data.
pub(crate) trait System: Sized {
    type Connection: Connection;
    type Client: RetryingClient<Session = SessionOf<Self>>;

    /// Prepares the nodes, and starts none.
    fn create(settings: &Settings) -> Result<Self>;
    fn start(&mut self, node: u16) -> Result<()>;
    /// Kills a node with SIGKILL, and waits until the process is gone.
    fn kill(&mut self, node: u16) -> Result<()>;
    fn is_running(&mut self, node: u16) -> Result<bool>;
    fn pid(&self, node: u16) -> Result<u32>;
    /// The client listener, as `host:port`.
    fn address(&self, node: u16) -> Result<String>;
    /// Everything that the node has logged.
    fn log(&self, node: u16) -> Result<String>;
}

/// A scope that is held.
#[derive(Debug)]
pub(crate) struct Held {
    /// The key that a release must name. It is the scope, or the key that etcd made for a lock.
    pub(crate) key: Vec<u8>,
    /// The epoch, or etcd's revision.
    pub(crate) epoch: u64,
}

/// Plain gRPC calls to one node, without retries.
pub(crate) trait Connection: Clone + Send + 'static {
    type Session: Clone + Send + Sync + 'static;

    fn over(channel: Channel) -> Self;

    /// Whether the node is the leader. Fails unless the node is ready to serve.
    fn leads(&mut self) -> impl Future<Output = Result<bool>> + Send;

    /// The node's Raft term.
    fn term(&mut self) -> impl Future<Output = Result<u64>> + Send;

    fn open_for(&mut self, ttl: Duration) -> impl Future<Output = Result<Self::Session>> + Send;

    fn open(&mut self) -> impl Future<Output = Result<Self::Session>> + Send {
        self.open_for(SESSION_TTL)
    }

    /// Acquires a free scope.
    fn acquire(
        &mut self,
        session: &Self::Session,
        scope: String,
    ) -> impl Future<Output = Result<Held>> + Send;

    /// Acquires up to 64 free scopes in one call.
    fn acquire_many(
        &mut self,
        session: &Self::Session,
        scopes: Vec<String>,
    ) -> impl Future<Output = Result<()>> + Send;

    fn release(
        &mut self,
        session: &Self::Session,
        held: Held,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Waits in the scope's queue until it is granted.
    fn lock(
        &mut self,
        session: &Self::Session,
        scope: String,
    ) -> impl Future<Output = Result<Held>> + Send;

    /// Releases what [`lock`](Self::lock) has granted.
    fn unlock(
        &mut self,
        session: &Self::Session,
        held: Held,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Renews each session that `sessions` yields, on one stream. The returned stream yields one
    /// item for each renewal, in order. The first session must be ready at once, because a server
    /// may send no headers before the first request.
    fn keep_alive(
        &mut self,
        sessions: impl Stream<Item = Self::Session> + Send + 'static,
    ) -> impl Future<Output = Result<BoxStream<'static, Result<()>>>> + Send;
}

/// One holder, which makes one call at a time.
pub(crate) trait Caller: Send + 'static {
    /// Acquires a free scope.
    fn acquire(&mut self, scope: String) -> impl Future<Output = Result<Held>> + Send;
}

impl<C: Connection> Caller for (C, C::Session) {
    async fn acquire(&mut self, scope: String) -> Result<Held> {
        let (connection, session) = self;
        connection.acquire(session, scope).await
    }
}

/// A client that knows all nodes and retries, as an application's does.
pub(crate) trait RetryingClient: Clone + Send + Sync + 'static {
    type Session;

    fn connect(addresses: &[String]) -> Result<Self>;

    /// Acquires a free scope.
    fn acquire(
        &self,
        session: &Self::Session,
        scope: String,
    ) -> impl Future<Output = Result<()>> + Send;
}
