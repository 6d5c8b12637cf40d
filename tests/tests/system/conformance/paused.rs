//! Wraps a driver's connection, and adds a pause point before each of its round trips.

use std::sync::Arc;

use epoch_guard::postgres::{Connection, Isolation, Transaction};

/// A pause point. If it returns false, the request stops there for good.
pub(super) type PausePoint = Arc<dyn Fn() -> bool + Send + Sync>;

/// A connection, or one of its transactions.
pub(super) struct Paused<T> {
    pub(super) inner: T,
    pub(super) gate: PausePoint,
}

pub(super) async fn pass(gate: &PausePoint) {
    if !gate() {
        std::future::pending::<()>().await;
    }
}

impl<C: Connection> Connection for Paused<C> {
    type Error = C::Error;
    type Transaction<'c> = Paused<C::Transaction<'c>>;

    async fn begin(&mut self, isolation: Isolation) -> Result<Self::Transaction<'_>, C::Error> {
        pass(&self.gate).await;
        Ok(Paused {
            inner: self.inner.begin(isolation).await?,
            gate: Arc::clone(&self.gate),
        })
    }
}

impl<T: Transaction> Transaction for Paused<T> {
    type Error = T::Error;

    async fn texts(
        &mut self,
        sql: &str,
        parameters: &[Option<&str>],
    ) -> Result<Vec<String>, T::Error> {
        pass(&self.gate).await;
        self.inner.texts(sql, parameters).await
    }

    async fn commit(self) -> Result<(), T::Error> {
        pass(&self.gate).await;
        self.inner.commit().await
    }

    async fn rollback(self) -> Result<(), T::Error> {
        pass(&self.gate).await;
        self.inner.rollback().await
    }
}
