//! Barriers: a caller's own, and the one before the first read of a client that knows no epochs.
//!
//! Without the second, the client could read "not sent yet", its predecessor's mail could pass after
//! that, and the client would send a second one.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::Reason;

use super::{Action, Credentials, Failure, Gate, Passed};
use crate::refusal::Result;

impl Gate {
    pub(crate) async fn barrier<A: Send + 'static>(
        self: &Arc<Self>,
        credentials: Credentials,
        wait: Duration,
    ) -> Result<Passed<A>> {
        let nothing = |_| async { Err(Failure::NotSent(String::new())) };
        Arc::clone(self)
            .pass(Action::barrier(credentials, wait), nothing)
            .await
    }

    /// Succeeds if the holder may read: no call of a lower epoch is open then, and none can begin.
    pub(crate) async fn admit_read(
        self: &Arc<Self>,
        certificate: String,
        wait: Duration,
    ) -> Result<()> {
        let certificate = Some(certificate);
        if *self.admitted_reader.lock().await == certificate {
            return Ok(());
        }
        let credentials = Credentials {
            certificate: certificate.clone(),
            ..Credentials::default()
        };
        // A replaced worker may read, as it may after its barrier: none of its writes will pass.
        if let Err(refusal) = self.barrier::<()>(credentials, wait).await
            && refusal.reason != Reason::EpochSuperseded
        {
            return Err(refusal);
        }
        *self.admitted_reader.lock().await = certificate;
        Ok(())
    }
}
