//! How a client connects, and how long it waits.

use std::time::Duration;

use super::connector::Connector;
use super::tls::Tls;
use super::token::Token;
use crate::clock::Clock;

/// The default of [`Options::deadline`]. An election (about one second) and a slow node fit in it
/// several times.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The default of [`Options::attempt_timeout`].
pub const ATTEMPT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);

/// How a client connects, and how long it waits. Durations are capped at a year.
#[derive(Debug, Clone)]
pub struct Options {
    /// How long a call may take in all, retries included.
    pub deadline: Duration,
    /// How long one node may take to answer before the call also asks the next. A later answer
    /// still counts.
    pub attempt_timeout: Duration,
    /// How often an HTTP/2 ping is sent during a call. Pings detect connections that a network
    /// partition has broken silently.
    pub ping_interval: Duration,
    /// How long a ping's answer may take before the connection counts as broken.
    pub ping_timeout: Duration,
    /// The TLS settings for `https://` endpoints; the default trusts the system's CAs. If set,
    /// endpoints without a scheme use `https://`.
    pub tls: Option<Tls>,
    /// The bearer token that identifies this client. In plaintext, it is sent only to the local
    /// host.
    pub token: Option<Token>,
    /// The lease clock.
    #[doc(hidden)]
    pub clock: Clock,
    /// Replaces TCP in tests.
    #[doc(hidden)]
    pub connector: Option<Connector>,
}

/// The longest duration in the options. It is practically forever, yet safe to add to any instant
/// and to send as `grpc-timeout`.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(366 * 86_400);

impl Options {
    /// Caps each duration at [`DURATION_MAX`].
    pub(crate) fn bounded(self) -> Self {
        Self {
            deadline: self.deadline.min(DURATION_MAX),
            attempt_timeout: self.attempt_timeout.min(DURATION_MAX),
            ping_interval: self.ping_interval.min(DURATION_MAX),
            ping_timeout: self.ping_timeout.min(DURATION_MAX),
            ..self
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            deadline: DEADLINE_DEFAULT,
            attempt_timeout: ATTEMPT_TIMEOUT_DEFAULT,
            ping_interval: Duration::from_secs(1),
            ping_timeout: Duration::from_secs(1),
            tls: None,
            token: None,
            clock: Clock::default(),
            connector: None,
        }
    }
}
