//! The rollback alarm. A valid certificate of an epoch that the log does not contain proves that
//! the cluster's disks were rolled back. The alarm changes no state and refuses nothing: the next
//! epoch is higher anyway, because epochs contain the time.

use epoch_core::{Epoch, KeySet, Reason, Scope, Verifier};

use super::{Api, Result};

impl Api {
    /// Checks `seen`, the caller's highest certificate of the scope. One that does not verify, or
    /// is of another scope or incarnation, proves nothing.
    pub(super) async fn look_for_rollback(&self, scope: &Scope, seen: &str) -> Result<()> {
        let Some(epoch) = self.lost_epoch(scope, seen) else {
            return Ok(());
        };
        // A deposed leader may merely lack its successor's entries.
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
        Ok(())
    }

    /// The certificate's epoch, if this node's state does not contain it.
    fn lost_epoch(&self, scope: &Scope, seen: &str) -> Option<Epoch> {
        let verifier = {
            let state = self.node.state.read();
            let keys = state.bundle()?.bundle().keys().iter();
            let keys: KeySet = keys.map(|key| key.key.clone()).collect();
            Verifier::new(state.cluster_id(), keys)
        };
        // Verify without the state's lock, which would block applies.
        let certificate = verifier.verify(seen, self.node.now_ms()).ok()?;
        let state = self.node.state.read();
        let is_own =
            certificate.scope() == scope && certificate.incarnation() == state.incarnation();
        let epoch = certificate.epoch();
        (is_own && state.is_unknown(scope, epoch)).then_some(epoch)
    }
}
