//! A cache of the upstream's IP addresses.
//!
//! A write must connect before its permit expires, and one silent name server can use up that whole
//! time.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;

use epoch_os::resolver::Resolver;
use hyper::Uri;

/// How often the addresses are refreshed. While lookups are slow, a connection uses the previous
/// answer, so this bounds that answer's age.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// One resolver for the whole process, so that its answers survive a reload.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

pub(super) struct UpstreamAddresses {
    /// The upstream's host with port 0, which hyper replaces by the URL's port.
    authority: Arc<str>,
    refreshing: Once,
}

impl UpstreamAddresses {
    pub(super) fn of(origin: &Uri) -> Self {
        Self {
            authority: format!("{}:0", origin.host().unwrap_or_default()).into(),
            refreshing: Once::new(),
        }
    }

    /// Returns the upstream's addresses. The first call also starts the periodic refreshes, which
    /// end when `self` is dropped.
    pub(super) async fn look_up(&self) -> io::Result<Vec<SocketAddr>> {
        self.refreshing.call_once(|| {
            let authority = Arc::downgrade(&self.authority);
            tokio::spawn(async move {
                loop {
                    tokio::time::sleep(REFRESH_INTERVAL).await;
                    let Some(authority) = authority.upgrade() else {
                        return;
                    };
                    // Dropping the future does not stop the lookup.
                    drop(RESOLVER.resolve(&authority));
                }
            });
        });
        RESOLVER.resolve(&self.authority).await
    }
}
