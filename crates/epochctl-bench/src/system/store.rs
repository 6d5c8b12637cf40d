//! Defines the traits for acquire and release. Unlike the other calls, these two are also offered
//! by a lease table in PostgreSQL.

use anyhow::Result;

use super::{Cluster, Connection, Held, SessionOf, System};
use crate::Settings;
use crate::load::{Load, Window};

/// One holder, which makes one call at a time.
pub(crate) trait Caller: Send + 'static {
    /// Acquires a free scope.
    fn acquire(&mut self, scope: String) -> impl Future<Output = Result<Held>> + Send;

    fn release(&mut self, held: Held) -> impl Future<Output = Result<()>> + Send;
}

/// Running servers that grant scopes. Dropping them stops them and removes their data.
pub(crate) trait LeaseStore: Sized {
    type Caller: Caller;
    type BatchingCaller: Caller;

    async fn start(settings: &Settings) -> Result<Self>;

    /// Returns callers that send a separate request for each call.
    async fn callers(&self, count: usize) -> Result<Vec<Self::Caller>>;

    /// Returns callers that batch their concurrent calls, if the system's own client library does
    /// so.
    async fn batching_callers(&self, count: usize) -> Result<Vec<Self::BatchingCaller>>;

    /// Lets a load warm up, measures it, and stops it.
    async fn measure(&mut self, load: Load, settings: &Settings) -> Result<Window>;
}

impl<C: Connection> Caller for (C, C::Session) {
    async fn acquire(&mut self, scope: String) -> Result<Held> {
        self.0.acquire(&self.1, scope).await
    }

    async fn release(&mut self, held: Held) -> Result<()> {
        self.0.release(&self.1, held).await
    }
}

impl<S: System> LeaseStore for Cluster<S> {
    type Caller = (S::Connection, SessionOf<S>);
    type BatchingCaller = S::BatchingCaller;

    async fn start(settings: &Settings) -> Result<Self> {
        Self::start(settings).await
    }

    async fn callers(&self, count: usize) -> Result<Vec<Self::Caller>> {
        self.clients(count).await
    }

    async fn batching_callers(&self, count: usize) -> Result<Vec<S::BatchingCaller>> {
        S::batching_callers(self, count).await
    }

    async fn measure(&mut self, load: Load, settings: &Settings) -> Result<Window> {
        Self::measure(self, load, settings).await
    }
}
