//! Keeps the trust bundles in the run folder, as `key bundle` prints them.

use std::time::Duration;

use epoch_client::{Client, Grant};
use tokio::time::{Instant, sleep};

use crate::chain::SuppliedChain;
use crate::supervisor::RunFolder;

/// How often the cluster is asked while the certificate stays the same. The command's guards must
/// also learn that another node's key is retired.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// Looks for newer trust bundles at intervals, and whenever the certificate has changed.
pub(super) async fn keep_current(folder: &RunFolder, client: &Client, grant: &Grant) -> ! {
    let mut checked_for = None;
    let mut checked_at = Instant::now();
    let mut written = None;
    loop {
        let certificate = Some(grant.certificate());
        let is_due = checked_for != certificate || checked_at.elapsed() >= CHECK_INTERVAL;
        if is_due && update(folder, client, &mut written).await.is_some() {
            checked_for = certificate;
            checked_at = Instant::now();
        }
        sleep(RunFolder::POLL_INTERVAL).await;
    }
}

/// Writes the cluster's bundles to the folder if they differ from `written`. Returns `None` if a call
/// or the write fails.
async fn update(
    folder: &RunFolder,
    client: &Client,
    written: &mut Option<SuppliedChain>,
) -> Option<()> {
    if let Some(known) = written {
        let newer = SuppliedChain::fetch(client, known.newest()).await.ok()?;
        if newer.bundles.is_empty() && newer.statements == known.statements {
            return Some(());
        }
    }
    let chain = SuppliedChain::fetch(client, 0).await.ok()?;
    let text = serde_json::to_string(&chain.document(0)).ok()?;
    folder.write_bundles(text).await.ok()?;
    *written = Some(chain);
    Some(())
}
