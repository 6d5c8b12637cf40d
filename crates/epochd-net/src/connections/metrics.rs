//! What a listener reports about its connections.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

/// The metrics of one listener's connections.
#[derive(Debug, Clone)]
pub struct ConnectionMetrics {
    pub(crate) listener: &'static str,
    pub(crate) unproven: Gauge,
    /// Unproven connections that were closed for being idle.
    pub(crate) silent: Counter,
    /// Unproven connections that were closed to make room.
    pub(crate) displaced: Counter,
    /// Connections that were closed to make room, and whose caller was known but had used up its
    /// quota.
    pub(crate) turned_away: Counter,
}

impl ConnectionMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub fn register(listener: &'static str) -> Self {
        const UNPROVEN: &str = "epochd_connections_unproven";
        const CLOSED: &str = "epochd_connections_closed_total";
        describe_gauge!(
            UNPROVEN,
            "Open connections on which no call has been admitted yet"
        );
        describe_counter!(CLOSED, "Connections that the node closed, by cause");
        let closed =
            |cause: &'static str| counter!(CLOSED, "listener" => listener, "cause" => cause);
        Self {
            listener,
            unproven: gauge!(UNPROVEN, "listener" => listener),
            silent: closed("silent"),
            displaced: closed("displaced"),
            turned_away: closed("turned_away"),
        }
    }
}
