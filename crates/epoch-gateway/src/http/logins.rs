//! Remembers the latest callers' credentials, so that a check can authenticate as the caller of the
//! call that it checks. The credentials stay in memory: the ledger has only their digests.

use std::collections::VecDeque;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use parking_lot::Mutex;

/// The most logins that are remembered. Forgetting one is safe: its call stays in doubt.
const LOGINS_MAX: usize = 1_024;
/// The largest login that is remembered. Common servers accept no larger headers.
const LOGIN_BYTES_MAX: usize = 16 * 1024;

/// The remembered logins by digest, most recently used first.
#[derive(Default)]
pub(super) struct Logins(Mutex<VecDeque<([u8; 32], HeaderMap)>>);

impl Logins {
    pub(super) fn remember(&self, digest: [u8; 32], login: &HeaderMap) {
        let bytes: usize = login.values().map(HeaderValue::len).sum();
        if bytes > LOGIN_BYTES_MAX || self.find(&digest).is_some() {
            return;
        }
        // Copy the values, because a clone would keep the connection's whole read buffer alive.
        let copies = login.iter().filter_map(|(name, value)| {
            Some((
                name.clone(),
                HeaderValue::from_bytes(value.as_bytes()).ok()?,
            ))
        });
        let mut known = self.0.lock();
        known.push_front((digest, copies.collect()));
        known.truncate(LOGINS_MAX);
    }

    pub(super) fn find(&self, digest: &[u8; 32]) -> Option<HeaderMap> {
        let mut known = self.0.lock();
        let place = known.iter().position(|(other, _)| other == digest)?;
        let (_, login) = known.remove(place)?;
        known.push_front((*digest, login.clone()));
        Some(login)
    }
}
