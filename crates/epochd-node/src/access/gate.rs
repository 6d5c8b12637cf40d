//! Keeps a write from entering the log behind the removal of its credential.
//!
//! A credential is checked against the applied state, which lags the proposer's queue. So while a removal
//! is in that queue, other writes wait, and are checked afterwards.

use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Writes pass it together. A change of access closes it until that change is applied.
#[derive(Debug, Default)]
pub struct AccessGate {
    gate: RwLock<()>,
    /// Only one removal waits at the gate, so other writes pass between any two.
    turn: Mutex<()>,
}

impl AccessGate {
    /// Hold this from the check of a credential until its command is queued.
    pub async fn pass(&self) -> RwLockReadGuard<'_, ()> {
        self.gate.read().await
    }

    /// Hold this until a removal is applied.
    pub async fn close(&self) -> (RwLockWriteGuard<'_, ()>, MutexGuard<'_, ()>) {
        let turn = self.turn.lock().await;
        (self.gate.write().await, turn)
    }
}
