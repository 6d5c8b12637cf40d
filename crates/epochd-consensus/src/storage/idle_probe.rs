//! Measures the disk while the log is idle.
//!
//! Otherwise a disk could become slow, hang or recover unseen, and the status would be wrong until
//! the next write. A probe has a thread of its own, so that no append, vote or campaign waits for
//! it.

use epochd_store::MarkSyncer;
use tokio::sync::oneshot;

use crate::os::Worker;
use crate::timing::UPKEEP_INTERVAL;
use crate::{Consensus, clock, drills};

impl Consensus {
    /// Whenever a probe is due, rewrites the log's sync mark and measures how long that takes. Never
    /// returns.
    pub(crate) async fn probe_idle_disk(self, mark: MarkSyncer) {
        let log = &self.peers.log;
        let prober = Worker::start(mark, || ());
        loop {
            clock::next_tick(UPKEEP_INTERVAL).await;
            if !log.flushes().begin_probe_if_due(clock::boot()) {
                continue;
            }
            let (done, result) = oneshot::channel();
            let log = log.clone();
            prober.send(move |mark| {
                drills::delay_flush();
                let probed = mark.rewrite_and_sync();
                log.flushes().on_probed(clock::boot());
                drop(done.send(probed));
            });
            if let Ok(Err(error)) = result.await {
                self.host
                    .stop(&format!("the log's mark cannot be written: {error}"));
            }
        }
    }
}
