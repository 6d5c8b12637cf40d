//! A node's metrics. Each node has its own registry: `epochd dev` runs three in one process.

use std::time::Duration;

use epoch_core::{NodeId, Reason};
use epoch_proto::v1;
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

/// Flush times from 50 µs to 3 s, in seconds.
const FLUSH_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.05, 0.2, 0.6, 3.0,
];
/// Batch sizes, in commands.
const BATCH_BUCKETS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1_024.0];

/// How often histograms are folded into their buckets. Until then the exporter keeps every recorded
/// value, 16 bytes each, whether or not anybody scrapes the metrics.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Defines [`Metrics`] from a table of `field "name" "help";` for each kind of metric.
macro_rules! metrics_table {
    ($($kind:ident by $register:ident, $describe:ident {
        $($field:ident $name:literal $help:literal;)*
    })*) => {
        /// Handles of the node's metrics. An update costs one atomic operation.
        #[derive(Debug, Clone)]
        pub(crate) struct Metrics {
            $($(#[doc = $help] pub(crate) $field: $kind,)*)*
            pub(crate) client_connections: ConnectionMetrics,
            pub(crate) peer_connections: ConnectionMetrics,
            pub(crate) admin_connections: ConnectionMetrics,
            refusals: Vec<(Reason, Counter)>,
            exporter: PrometheusHandle,
        }

        /// Registers all metrics with the thread's current recorder.
        fn register(exporter: PrometheusHandle) -> Metrics {
            $($($describe!($name, $help);)*)*
            Metrics {
                $($($field: $register!($name),)*)*
                client_connections: ConnectionMetrics::register("client"),
                peer_connections: ConnectionMetrics::register("peer"),
                admin_connections: ConnectionMetrics::register("admin"),
                refusals: register_refusals(),
                exporter,
            }
        }
    };
}

metrics_table! {
    Gauge by gauge, describe_gauge {
        is_leader "epochd_is_leader" "1 while this node leads and serves";
        term "epochd_term" "The Raft term this node is in";
        applied_index "epochd_applied_index" "The log index this node has applied";
        grants_held "epochd_grants_held" "Current grants";
        sessions "epochd_sessions" "Live sessions";
        scope_rows "epochd_scope_rows" "Rows of scopes, held or not yet forgotten";
        snapshot_index "epochd_snapshot_index" "The log index of the newest snapshot";
        checkpoint_index "epochd_checkpoint_index"
            "The log index of the last checkpoint, or of the state this process started with";
        purged_index "epochd_purged_index" "The index up to which the log is purged";
        followers_stalled "epochd_followers_stalled"
            "On the leader: followers that are behind and have made no progress for 10 s";
        disk_lost "epochd_disk_lost"
            "1 if this node's disk was wiped or rolled back: it no longer votes or leads";
        rollback_proven "epochd_rollback_proven"
            "1 once a caller's certificate has proved that the cluster's disks were rolled back";
        clock_off "epochd_clock_off"
            "1 while this node's clock is off from those of a majority: it does not lead";
        clock_knows_time "epochd_clock_knows_time"
            "1 while this node knows the time, which a leader needs to grant epochs";
        clock_guards "epochd_clock_guards"
            "1 while the clock guard is active: a disk rollback could not repeat an epoch";
        time_ahead "epochd_time_ahead_seconds" "How far the cluster's time is ahead of real time";
        time_poisoned "epochd_time_poisoned"
            "1 while the cluster's time is so far ahead that nothing is granted";
        key_signs "epochd_key_signs" "1 while this node has a key that signs certificates";
        bundle_left "epochd_bundle_left_seconds"
            "Time until the newest trust bundle expires, after which resources refuse everything";
    }
    Counter by counter, describe_counter {
        grants "epochd_grants_total" "New grants applied";
        sessions_expired "epochd_sessions_expired_total" "Sessions that expired";
        certificates "epochd_certificates_total" "Certificates signed";
        handshakes_failed "epochd_tls_handshakes_failed_total"
            "Connections that were refused in the TLS handshake, or did not finish it";
    }
    Histogram by histogram, describe_histogram {
        batch_commands "epochd_batch_commands" "Commands in a proposed batch";
        flush_seconds "epochd_log_flush_seconds" "Time of one log flush";
    }
}

fn register_refusals() -> Vec<(Reason, Counter)> {
    const NAME: &str = "epochd_refusals_total";
    describe_counter!(NAME, "Requests refused, by reason");
    let of = |reason: &Reason| (*reason, counter!(NAME, "reason" => reason.as_str()));
    Reason::ALL.iter().map(of).collect()
}

impl Metrics {
    pub(crate) fn new(node: NodeId) -> Self {
        let mut builder = PrometheusBuilder::new().add_global_label("node", node.to_string());
        for (name, buckets) in [
            ("epochd_log_flush_seconds", FLUSH_BUCKETS),
            ("epochd_batch_commands", BATCH_BUCKETS),
        ] {
            // Only an empty list is refused, and these are constants.
            let with_buckets = builder.set_buckets_for_metric(Matcher::Full(name.into()), buckets);
            builder = with_buckets.unwrap_or_default();
        }
        let recorder = builder.build_recorder();
        metrics::with_local_recorder(&recorder, || register(recorder.handle()))
    }

    pub(crate) fn refused(&self, reason: Reason) {
        if let Some((_, counter)) = self.refusals.iter().find(|(known, _)| *known == reason) {
            counter.increment(1);
        }
    }

    pub(crate) fn set_clock(&self, clock: &v1::Clock) {
        self.clock_off.set(u8::from(clock.standing == "off"));
        self.clock_knows_time.set(u8::from(clock.knows_time));
        self.clock_guards.set(u8::from(clock.guards));
        self.time_ahead.set(Duration::from_millis(clock.ahead_ms));
        self.time_poisoned.set(u8::from(clock.poisoned));
    }

    pub(crate) fn set_trust(&self, trust: &TrustNow) {
        self.key_signs.set(u8::from(trust.signs));
        if let Some(left_s) = trust.bundle_left_s {
            self.bundle_left.set(Duration::from_secs(left_s));
        }
    }

    /// All metrics in Prometheus' text format.
    pub(crate) fn render(&self) -> String {
        self.exporter.render()
    }

    /// Keeps the histograms' memory bounded on a node that nobody scrapes. Never returns.
    pub(crate) async fn keep_bounded(&self) {
        let mut tick = tokio::time::interval(UPKEEP_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.exporter.run_upkeep();
        }
    }
}

/// The state of this node's key and of the trust bundle.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrustNow {
    /// Whether the node has a key that may sign certificates now.
    pub(crate) signs: bool,
    /// Time until the newest bundle expires; `None` before the first bundle.
    pub(crate) bundle_left_s: Option<u64>,
}

/// The metrics of one listener's connections.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionMetrics {
    pub(crate) listener: &'static str,
    pub(crate) unproven: Gauge,
    /// Unproven connections that were closed for being idle.
    pub(crate) silent: Counter,
    /// Unproven connections that were closed to make room.
    pub(crate) displaced: Counter,
    /// New connections that were closed because there was no room.
    pub(crate) turned_away: Counter,
}

impl ConnectionMetrics {
    fn register(listener: &'static str) -> Self {
        const UNPROVEN: &str = "epochd_connections_unproven";
        const CLOSED: &str = "epochd_connections_closed_total";
        describe_gauge!(
            UNPROVEN,
            "Open connections on which no call has been admitted yet"
        );
        describe_counter!(
            CLOSED,
            "Connections of unknown callers that were closed, by cause"
        );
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The memory of this process that is in use, in bytes.
    fn resident_bytes() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        let pages: usize = statm.split(' ').nth(1).unwrap().parse().unwrap();
        pages * rustix::param::page_size()
    }

    #[tokio::test(start_paused = true)]
    async fn histograms_that_nobody_scrapes_do_not_grow() {
        const VALUES: usize = 100_000;
        const ROUNDS: usize = 100;
        let metrics = Metrics::new(1);
        let kept = metrics.clone();
        tokio::spawn(async move { kept.keep_bounded().await });
        let before = resident_bytes();
        for _ in 0..ROUNDS {
            for _ in 0..VALUES {
                metrics.flush_seconds.record(0.001);
            }
            tokio::time::sleep(UPKEEP_INTERVAL).await;
        }
        let grown = resident_bytes().saturating_sub(before);
        let recorded = VALUES * ROUNDS * 16;
        assert!(
            grown < recorded / 4,
            "{grown} bytes for {recorded} recorded"
        );
        let count = format!(
            "epochd_log_flush_seconds_count{{node=\"1\"}} {}",
            VALUES * ROUNDS
        );
        assert!(metrics.render().contains(&count), "a value is lost");
    }
}
