//! Delivers new trust bundles to a PostgreSQL ledger, so that its guard learns of a retired key or
//! a restore. This runs beside the writes, and none of them waits for it.

use std::sync::Weak;
use std::time::Duration;

use epoch_client::Client;
use epoch_core::error_chain;
use tokio::time::sleep;

use super::Gate;
use crate::ledger::Ledger;

/// How often the client's cached chain is read. The client limits the calls to the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the gate is dropped. For a SQLite ledger it returns at once.
pub(super) async fn deliver(gate: Weak<Gate>, client: Client) {
    while let Some(gate) = gate.upgrade() {
        let Ledger::Postgres(pool) = &gate.ledger else {
            return;
        };
        if let Err(error) = pool.deliver(&*client.trust_chain().await).await {
            tracing::warn!(
                "the ledger's guard has not taken the cluster's trust bundles, and may still trust \
                 a retired key: {}",
                error_chain(&error)
            );
        }
        drop(gate);
        sleep(POLL_INTERVAL).await;
    }
}
