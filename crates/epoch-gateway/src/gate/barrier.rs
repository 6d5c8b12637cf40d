//! Barriers: actions that raise the fence and wait for older calls, but send nothing.
//!
//! **Invariant:** once a barrier has succeeded, no call of a lower epoch is open in its scope, and
//! none can begin. So no predecessor changes what the holder reads afterwards. Without a barrier, a
//! holder could read "mail not sent yet", its predecessor's mail could pass after that, and the
//! holder would send a second one.
//!
//! A client that knows about epochs requests its own barrier. For a client that does not (the
//! setting `certificate_file`), the gateway raises the barrier before the first read under each
//! certificate.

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
        // A barrier has no call, so it gets no permit, and this never runs.
        let never_sent = |_| async { Err(Failure::NotSent(String::new())) };
        Arc::clone(self)
            .pass(Action::barrier(credentials, wait), never_sent)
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
        // Allow the read even if the barrier is refused as superseded. None of a replaced worker's
        // writes will pass, and it could also read if it had been replaced just after its barrier.
        if let Err(refusal) = self.barrier::<()>(credentials, wait).await
            && refusal.reason != Reason::EpochSuperseded
        {
            return Err(refusal);
        }
        *self.admitted_reader.lock().await = certificate;
        Ok(())
    }
}
