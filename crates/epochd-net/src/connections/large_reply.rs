//! This file limits large replies, which are those with many rows. A client that requests such
//! replies and does not read them would fill the node's memory. So only a few may be unread at a
//! time, and none may stay unread for long.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use epoch_core::Principal;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::open::ConnectionHandle;
use crate::quotas::QuotaPermit;

/// A connection that has not read a large reply after this time is closed.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// A request's slot for a reservation. A handler makes the reservation before it builds a large
/// reply, and the reservation lasts until the reply is sent.
#[derive(Debug, Clone, Default)]
pub struct LargeReply(Arc<OnceLock<Reservation>>);

#[derive(Debug)]
struct Reservation {
    _permits: (OwnedSemaphorePermit, Option<QuotaPermit>),
    closing: CancellationToken,
    /// A guard that cancels its token once the reply has been sent.
    sent: DropGuard,
}

impl LargeReply {
    /// Reserves room for a large reply, waiting if the connection has too many already. Returns
    /// false if the listener or the caller is at its limit.
    pub async fn reserve(&self, on: &ConnectionHandle, caller: Option<&Principal>) -> bool {
        // Take the connection's permit first, so that a waiting request holds nothing that other
        // connections need.
        if let Ok(of_connection) = Arc::clone(&on.large_replies).acquire_owned().await
            && let Some(of_listener) = on.connections.large_replies.try_acquire(caller)
        {
            self.set(on, (of_connection, Some(of_listener)));
        }
        self.is_reserved()
    }

    /// Reserves room for a large reply that needs no credential. Returns false at once if the
    /// connection is at its limit, because a waiting request would itself take memory.
    pub fn reserve_public(&self, on: &ConnectionHandle) -> bool {
        if let Ok(of_connection) = Arc::clone(&on.large_replies).try_acquire_owned() {
            self.set(on, (of_connection, None));
        }
        self.is_reserved()
    }

    fn set(&self, on: &ConnectionHandle, permits: (OwnedSemaphorePermit, Option<QuotaPermit>)) {
        self.0.get_or_init(|| Reservation {
            _permits: permits,
            closing: on.closing.clone(),
            sent: CancellationToken::new().drop_guard(),
        });
    }

    pub(super) fn is_reserved(&self) -> bool {
        self.0.get().is_some()
    }

    /// Closes the connection unless the reply is sent within [`READ_WITHIN`] from now.
    pub(super) fn start_read_timer(&self) {
        let Some(reservation) = self.0.get() else {
            return;
        };
        let sent = reservation.sent.token().clone();
        let closing = reservation.closing.clone();
        tokio::spawn(async move {
            let read = tokio::time::timeout(READ_WITHIN, sent.cancelled());
            if read.await.is_err() {
                closing.cancel();
            }
        });
    }
}
