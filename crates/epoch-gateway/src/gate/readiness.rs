//! Tests whether a write could pass now. The test must itself write to the ledger, because a full
//! disk still answers reads.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::Gate;
use super::verify::{check_pin, unverified};
use crate::clock::uptime;
use crate::refusal::{Refusal, Result};

/// How long a probe's result is cached. Anyone may request a probe, and each costs a flush.
const PROBE_VALID_FOR: Duration = Duration::from_secs(1);

/// When the ledger was last probed, and the result.
#[derive(Default)]
pub(super) struct LastProbe(Mutex<Option<(Duration, Result<()>)>>);

impl Gate {
    pub(crate) async fn readiness(self: &Arc<Self>) -> Result<()> {
        check_pin(&*self.cluster)?;
        if let Some(error) = self.cluster.missing_trust() {
            return Err(unverified(&error));
        }
        // Probe in a separate task, so that callers who give up do not queue more probes behind a
        // disk that hangs.
        let probing = tokio::spawn(Arc::clone(self).probe_ledger());
        probing.await.map_err(Refusal::not_forwarded)?
    }

    async fn probe_ledger(self: Arc<Self>) -> Result<()> {
        let mut last = self.last_probe.0.lock().await;
        if let Some((time, result)) = &*last
            && uptime() < *time + PROBE_VALID_FOR
        {
            return result.clone();
        }
        let probed = async {
            self.ledger.probe().await?;
            self.ledger.repeat_refused_import(&*self.cluster).await
        };
        let result = probed.await.map_err(Refusal::from);
        *last = Some((uptime(), result.clone()));
        result
    }
}
