//! The rollback alarm. A valid certificate of an epoch that the log does not contain proves that
//! the cluster's disks were rolled back. The alarm marks a gap in the history. It refuses nothing:
//! the next epoch is higher anyway, because epochs contain the time.

use epoch_core::{Epoch, KeySet, Reason, Scope, Verifier};
use epochd_history::start_ms;

use crate::context::Api;
use crate::error::Result;

impl Api {
    /// Raises the rollback alarm if `seen`, the caller's highest certificate of the scope, has an
    /// epoch that the log lacks. A certificate is ignored if it does not verify, or is for another
    /// scope or incarnation.
    pub(crate) async fn look_for_rollback(&self, scope: &Scope, seen: &str) -> Result<()> {
        let Some(epoch) = self.lost_epoch(scope, seen) else {
            return Ok(());
        };
        // Confirm the leadership and look again, because a deposed leader may merely lack its
        // successor's entries.
        self.node.reads.confirm().await?;
        if self.lost_epoch(scope, seen).is_none() {
            return Ok(());
        }
        let why = format!(
            "epoch {epoch} of {scope} was granted, and is not in the log: disks of a majority were rolled \
             back. Epochs keep rising; sessions and records since then are lost"
        );
        let who = self.principal(&self.node.state.read());
        let target = format!("{scope} at {epoch}");
        let call = "a certificate that was shown";
        self.node
            .denials
            .record(who.as_ref(), call, target, Reason::EpochForked);
        self.node.prove_rollback(why);
        self.mark_history(scope, epoch).await;
        Ok(())
    }

    /// Marks the history as unreliable, starting at the latest time that is known to have survived the
    /// rollback.
    async fn mark_history(&self, scope: &Scope, lost: Epoch) {
        let lost_ms = start_ms(lost.get(), u64::MAX);
        let mut known = self.node.lost_periods().into_iter();
        // Skip a rollback that is already recorded. Otherwise each further certificate that proves the
        // same rollback would lengthen the gap in the history.
        if known.any(|period| (period.since_ms..=period.until_ms).contains(&lost_ms)) {
            return;
        }
        let survived_ms = {
            let state = self.node.state.read();
            let held = state.scope(scope, 0).held;
            let held_ms = held.map(|grant| start_ms(grant.epoch.get(), state.now_ms()));
            // Ignore times later than the lost grant: they were recorded after the rollback.
            let times = held_ms.into_iter().chain([state.now_ms()]);
            times.filter(|ms| *ms < lost_ms).max()
        };
        self.node
            .record_lost_history(survived_ms.unwrap_or(0))
            .await;
    }

    /// Returns the certificate's epoch if this node's state does not contain that epoch.
    fn lost_epoch(&self, scope: &Scope, seen: &str) -> Option<Epoch> {
        let verifier = {
            let state = self.node.state.read();
            let keys = state.bundle()?.bundle().keys().iter();
            let keys: KeySet = keys.map(|key| key.key.clone()).collect();
            Verifier::new(state.cluster_id(), keys)
        };
        // Verify without holding the state's lock, because holding it would keep log entries from being
        // applied.
        let certificate = verifier.verify(seen, self.node.now_ms()).ok()?;
        let state = self.node.state.read();
        let is_own =
            certificate.scope() == scope && certificate.incarnation() == state.incarnation();
        let epoch = certificate.epoch();
        (is_own && state.is_unknown(scope, epoch)).then_some(epoch)
    }
}
