//! The gate keeps a write from entering the log after a command that removes the credential with
//! which the write was sent.
//!
//! A credential is checked against the applied state, which lags the proposer's queue. So while a removal
//! is in that queue, other writes wait, and are checked afterwards.

use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A gate that any number of writes can pass at once. A change of access closes the gate until that
/// change is applied.
#[derive(Debug, Default)]
pub struct AccessGate {
    gate: RwLock<()>,
    /// Lets only one removal wait at the gate, so that other writes can pass between two removals.
    turn: Mutex<()>,
}

impl AccessGate {
    /// Waits until the gate is open. Hold the guard from checking a credential until its command is
    /// queued.
    pub async fn pass(&self) -> RwLockReadGuard<'_, ()> {
        self.gate.read().await
    }

    /// Closes the gate. Hold the guards until the removal is applied.
    pub async fn close(&self) -> (RwLockWriteGuard<'_, ()>, MutexGuard<'_, ()>) {
        let turn = self.turn.lock().await;
        (self.gate.write().await, turn)
    }
}
