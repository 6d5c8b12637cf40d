//! Tracks the MCP sessions (revision 2025-11-25) that have open fenced calls. Ending such a session
//! would cut off the results of those calls.

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

const HEADER: &str = "mcp-session-id";

#[derive(Default)]
pub(crate) struct Sessions(Mutex<Vec<(HeaderValue, CancellationToken)>>);

impl Sessions {
    /// Registers an open call in the request's session. The registration lasts until the returned
    /// guard is dropped.
    pub(super) fn enter(&self, headers: &HeaderMap) -> Option<DropGuard> {
        let session = headers.get(HEADER)?.clone();
        let over = CancellationToken::new();
        let mut calls = self.0.lock();
        calls.retain(|(_, over)| !over.is_cancelled());
        calls.push((session, over.clone()));
        Some(over.drop_guard())
    }

    /// Returns a token for one open call of the request's session, if there is one. The token is
    /// cancelled when that call ends.
    pub(super) fn open_call(&self, headers: &HeaderMap) -> Option<CancellationToken> {
        let session = headers.get(HEADER)?;
        let calls = self.0.lock();
        let found = calls
            .iter()
            .find(|(id, over)| id == session && !over.is_cancelled());
        found.map(|(_, over)| over.clone())
    }
}
