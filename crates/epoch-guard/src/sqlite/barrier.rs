//! A [`Barrier`] for one scope of one database.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use epoch_core::{Barrier, BarrierError, Receipt, Scope};
use rusqlite::Connection;

use super::error::GuardError;
use super::guard::SqliteGuard;

/// Raises the fence of one scope of a database before the first write.
pub struct SqliteBarrier {
    guard: Arc<SqliteGuard>,
    /// This is the standard library's mutex, because `parking_lot`'s would keep this public type
    /// from being `RefUnwindSafe`.
    connection: Mutex<Connection>,
    scope: Scope,
    resource: String,
}

impl SqliteBarrier {
    /// Creates a barrier that owns `connection`. `resource` is its name in receipts.
    #[must_use]
    pub fn new(
        guard: Arc<SqliteGuard>,
        connection: Connection,
        scope: Scope,
        resource: impl Into<String>,
    ) -> Self {
        Self {
            guard,
            connection: Mutex::new(connection),
            scope,
            resource: resource.into(),
        }
    }
}

impl Barrier for SqliteBarrier {
    fn resource(&self) -> &str {
        &self.resource
    }

    fn advance(&self, certificate: &str, now_ms: u64) -> Result<Receipt, BarrierError> {
        // Poisoning is harmless: a panic drops the open transaction, which rolls back.
        let connection = self.connection.lock();
        let mut connection = connection.unwrap_or_else(PoisonError::into_inner);
        let resource = self.resource.clone();
        match self
            .guard
            .advance(&mut connection, &self.scope, certificate, now_ms)
        {
            Ok(receipt) => Ok(Receipt {
                resource,
                ..receipt
            }),
            Err(GuardError::Refused { refusal, .. }) => Err(BarrierError::Refused {
                resource,
                reason: refusal.reason(),
                message: refusal.to_string(),
            }),
            Err(error) => Err(BarrierError::Unavailable {
                resource,
                message: error.to_string(),
            }),
        }
    }
}

impl fmt::Debug for SqliteBarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteBarrier")
            .field("resource", &self.resource)
            .field("scope", &self.scope)
            .finish_non_exhaustive()
    }
}
