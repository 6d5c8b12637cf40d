//! Ends an open connection once the other end's certificate is no longer trusted.
//!
//! TLS verifies a certificate only in the handshake, and nodes keep their connections for as long
//! as they run. Without this check, a certificate would outlive both its expiry and the removal of
//! its CA.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio_util::sync::CancellationToken;

use super::reload::Reloading;
use super::validity;
use super::verify::describe;

/// The longest time between two checks. A timer does not notice that the wall clock has jumped.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Starts a task that cancels `closing` once `verify` refuses the chain. `verify` gets the current
/// configuration, the end entity, the intermediates and the time. The task ends when `closing` is
/// cancelled.
pub(super) fn watch<T: Send + Sync + 'static>(
    tls: &Arc<Reloading<T>>,
    chain: &[CertificateDer<'static>],
    closing: &CancellationToken,
    clock: impl Fn() -> UnixTime + Send + 'static,
    verify: impl Fn(
        &T,
        &CertificateDer<'_>,
        &[CertificateDer<'_>],
        UnixTime,
    ) -> Result<(), rustls::Error>
    + Send
    + 'static,
) {
    let tls = Arc::clone(tls);
    let chain = chain.to_vec();
    let token = closing.clone();
    let opened = clock();
    let watching = async move {
        let Some((end_entity, intermediates)) = chain.split_first() else {
            return;
        };
        let expires_s = validity::of_chain("", &chain).map_or(u64::MAX, |dates| dates.not_after_s);
        let mut reloads = tls.reloads();
        // Verify at once too, because the files may have been reloaded during the handshake, and
        // because a resumed TLS session skips the verification.
        let error = loop {
            // If this node's clock was set back, keep the connection, over which the node learns
            // that its clock is wrong.
            let time = clock().max(opened);
            if let Err(error) = verify(&tls.current(), end_entity, intermediates, time) {
                break error;
            }
            let left_s = expires_s.checked_sub(time.as_secs());
            let left = left_s.map(|left_s| Duration::from_secs(left_s.saturating_add(1)));
            tokio::select! {
                Ok(()) = reloads.changed() => {}
                () = tokio::time::sleep(left.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)) => {}
            }
        };
        tracing::info!(
            what = tls.what,
            why = describe(&error),
            "a connection is closed, because its certificate is no longer trusted"
        );
        token.cancel();
    };
    tokio::spawn(closing.clone().run_until_cancelled_owned(watching));
}
