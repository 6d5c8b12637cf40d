//! A node's metrics. Each node has its own registry: `epochd dev` runs three in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use epoch_core::{NodeId, Reason};
use epoch_proto::{health, v1};
use epochd_consensus::{Consensus, clock};
use epochd_net::connections::ConnectionMetrics;
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};

use super::principals::{self, PrincipalMetrics};

/// Flush times from 50 µs to 3 s, in seconds.
const FLUSH_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.05, 0.2, 0.6, 3.0,
];
/// Call times from 0.25 ms to 10 s, in seconds.
const CALL_BUCKETS: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0,
];
const CALL_SECONDS: &str = "epochd_rpc_seconds";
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
        pub struct Metrics {
            $($(#[doc = $help] pub $field: $kind,)*)*
            /// The connections of the client listener.
            pub client_connections: ConnectionMetrics,
            /// The connections of the peer listener.
            pub peer_connections: ConnectionMetrics,
            /// The connections of the admin listener.
            pub admin_connections: ConnectionMetrics,
            pub(crate) principals: Arc<PrincipalMetrics>,
            refusals: Arc<[RefusalCounter]>,
            calls: Arc<BTreeMap<&'static str, Histogram>>,
            recorder: Arc<PrometheusRecorder>,
        }

        /// Registers all metrics with the thread's current recorder.
        fn register(recorder: Arc<PrometheusRecorder>, timed_calls: &[&'static str]) -> Metrics {
            $($($describe!($name, $help);)*)*
            Metrics {
                $($($field: $register!($name),)*)*
                client_connections: ConnectionMetrics::register("client"),
                peer_connections: ConnectionMetrics::register("peer"),
                admin_connections: ConnectionMetrics::register("admin"),
                principals: Arc::new(PrincipalMetrics::new(Arc::clone(&recorder))),
                refusals: register_refusals(),
                calls: register_calls(timed_calls),
                recorder,
            }
        }
    };
}

metrics_table! {
    Gauge by gauge, describe_gauge {
        healthy "epochd_healthy" "1 while this node's status has no finding";
        ready "epochd_ready"
            "1 while this node is a voter that has caught up, and an acquire through it would succeed";
        tolerated_failures "epochd_tolerated_failures"
            "How many more voters may stop while grants go on, as this node sees it";
        voters "epochd_voters" "Members that vote";
        voters_reachable "epochd_voters_reachable"
            "Voters that answer this node and may vote, itself included";
        is_leader "epochd_is_leader" "1 while this node leads and serves";
        term "epochd_term" "The Raft term this node is in";
        applied_index "epochd_applied_index" "The log index this node has applied";
        grants_held "epochd_grants_held" "Current grants";
        sessions "epochd_sessions" "Live sessions";
        tasks "epochd_tasks_remembered" "Tasks without a session whose highest attempt is remembered";
        waits "epochd_waits" "Acquires that wait in a queue";
        scope_rows "epochd_scope_rows" "Rows of scopes, held or not yet forgotten";
        records "epochd_records" "Records, with the deleted ones that still remember intents";
        record_bytes "epochd_record_bytes" "Size of those records, as their limits count it";
        records_full "epochd_records_full_ratio"
            "How full the fullest limit on records is, the cluster's or a principal's: 0 to 1";
        snapshot_index "epochd_snapshot_index" "The log index of the newest snapshot";
        checkpoint_index "epochd_checkpoint_index"
            "The log index of the last checkpoint, or of the state this process started with";
        purged_index "epochd_purged_index" "The index up to which the log is purged";
        backup_age "epochd_backup_age_seconds"
            "Age of the newest backup in this node's backup folder; 0 without a schedule";
        backup_interval "epochd_backup_interval_seconds"
            "Time between scheduled backups; 0 without a schedule";
        history_bytes "epochd_history_bytes" "Size of this node's history of grants";
        history_findings "epochd_history_findings"
            "Findings about this node's history: damage, its disk, checkpoints or witnesses";
        followers_stalled "epochd_followers_stalled"
            "On the leader: followers that are behind or out of reach, and have made no progress for 10 s";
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
        issuers_failing "epochd_issuers_failing"
            "On the leader: token issuers whose keys could not be fetched at the latest attempt";
        tokens_expiring "epochd_tokens_expiring" "Bearer tokens that expire soon, and have no successor";
        key_signs "epochd_key_signs" "1 while this node has a key that signs certificates";
        bundle_left "epochd_bundle_left_seconds"
            "Time until the newest trust bundle expires, after which resources refuse everything";
        bundle_needs_root "epochd_bundle_needs_root"
            "1 while too few nodes are left to renew the trust bundle, so that the root key must";
        bundle_chain_full "epochd_bundle_chain_full_ratio"
            "How full the chain of trust bundles is, until the root key restarts it: 0 to 1";
        bundle_lifetime "epochd_bundle_lifetime_seconds"
            "Time from the newest trust bundle's issue to its expiry";
    }
    Counter by counter, describe_counter {
        grants "epochd_grants_total" "New grants applied";
        sessions_expired "epochd_sessions_expired_total" "Sessions that expired";
        attempts_replaced "epochd_attempts_replaced_total" "Attempts whose sessions a higher one has ended";
        backups_failed "epochd_backups_failed_total" "Attempts at a scheduled backup that failed";
        certificates "epochd_certificates_total" "Certificates signed";
        batched_calls "epochd_batched_calls_total" "Calls that arrived on a stream of batches";
        handshakes_failed "epochd_tls_handshakes_failed_total"
            "Connections that were refused in the TLS handshake, or did not finish it";
        issuer_fetches "epochd_issuer_fetches_total" "Attempts to fetch a token issuer's keys";
        issuer_fetches_failed "epochd_issuer_fetches_failed_total" "Those attempts that failed";
        jwts_verified "epochd_jwts_verified_total" "JWTs that matched a rule and entered the cache";
        spans_failed "epochd_trace_spans_failed_total" "Spans that the collector did not accept";
        log_lines_dropped "epochd_log_lines_dropped_total"
            "Log lines that were dropped because standard error was not read, or was full";
    }
    Histogram by histogram, describe_histogram {
        batch_commands "epochd_batch_commands" "Commands in a proposed batch";
        flush_seconds "epochd_log_flush_seconds" "Time of one log flush";
    }
}

fn register_refusals() -> Arc<[RefusalCounter]> {
    const NAME: &str = "epochd_refusals_total";
    describe_counter!(NAME, "Requests refused, by reason");
    let of = |reason: &Reason| RefusalCounter {
        reason: *reason,
        exported: counter!(NAME, "reason" => reason.as_str()),
        count: AtomicU64::default(),
        latest_ms: AtomicU64::default(),
    };
    Reason::ALL.iter().map(of).collect()
}

fn register_calls(names: &[&'static str]) -> Arc<BTreeMap<&'static str, Histogram>> {
    describe_histogram!(
        CALL_SECONDS,
        "Time from a call's arrival to its reply, by RPC"
    );
    let of = |rpc| (rpc, histogram!(CALL_SECONDS, "rpc" => rpc));
    Arc::new(names.iter().copied().map(of).collect())
}

/// Records a call's time when dropped, so that a call whose caller gave up counts too.
#[derive(Debug)]
pub struct CallTimer<'a> {
    histogram: &'a Histogram,
    begun: Duration,
}

impl Drop for CallTimer<'_> {
    fn drop(&mut self) {
        self.histogram
            .record(clock::boot().saturating_sub(self.begun));
    }
}

impl Metrics {
    pub(crate) fn new(node: NodeId, timed_calls: &[&'static str]) -> Self {
        let mut builder = PrometheusBuilder::new().add_global_label("node", node.to_string());
        for (name, buckets) in [
            ("epochd_log_flush_seconds", FLUSH_BUCKETS),
            (CALL_SECONDS, CALL_BUCKETS),
            ("epochd_batch_commands", BATCH_BUCKETS),
            (principals::QUEUE_SECONDS, principals::BUCKETS),
            (principals::HELD_SECONDS, principals::BUCKETS),
        ] {
            // This fails only for an empty list of buckets, and the lists are non-empty constants.
            let with_buckets = builder.set_buckets_for_metric(Matcher::Full(name.into()), buckets);
            builder = with_buckets.unwrap_or_default();
        }
        let recorder = Arc::new(builder.build_recorder());
        metrics::with_local_recorder(&*recorder, || register(Arc::clone(&recorder), timed_calls))
    }

    /// Starts timing one of the configuration's `timed_calls`.
    pub fn time_call(&self, name: &str) -> Option<CallTimer<'_>> {
        let histogram = self.calls.get(name)?;
        let begun = clock::boot();
        Some(CallTimer { histogram, begun })
    }

    /// Counts a refused call.
    pub fn refused(&self, reason: Reason) {
        if let Some(counter) = self
            .refusals
            .iter()
            .find(|counter| counter.reason == reason)
        {
            counter.exported.increment(1);
            counter.latest_ms.store(clock::ms(clock::boot()), Relaxed);
            counter.count.fetch_add(1, Relaxed);
        }
    }

    /// Returns the refusal counts, for each reason that has occurred.
    pub fn refusals(&self) -> impl Iterator<Item = Refusals> {
        let now_ms = clock::ms(clock::boot());
        let all = self.refusals.iter().map(move |counter| Refusals {
            reason: counter.reason,
            count: counter.count.load(Relaxed),
            age_ms: now_ms.saturating_sub(counter.latest_ms.load(Relaxed)),
        });
        all.filter(|refusals| refusals.count > 0)
    }

    pub(crate) fn set_clock(&self, clock: &v1::Clock) {
        self.clock_off.set(u8::from(clock.standing == "off"));
        self.clock_knows_time.set(u8::from(clock.knows_time));
        self.clock_guards.set(u8::from(clock.guards));
        self.time_ahead.set(Duration::from_millis(clock.ahead_ms));
        self.time_poisoned.set(u8::from(clock.poisoned));
    }

    /// Sets the gauges that are read only for a scrape, and so cost nothing otherwise.
    pub(crate) fn set_status(&self, status: &v1::StatusResponse) {
        let verdict = status.health.as_ref().map(|health| health.verdict.as_str());
        self.healthy.set(u8::from(verdict == Some(health::HEALTHY)));
        self.ready.set(u8::from(status.not_ready.is_none()));
        let tolerated = status.health.as_ref().map(v1::Health::tolerated_failures);
        self.tolerated_failures.set(tolerated.unwrap_or(0));
        let expiring = status.expiring_tokens.as_ref();
        self.tokens_expiring
            .set(expiring.map_or(0, |tokens| tokens.count));
        let voters = health::VoterCount::of(status);
        self.voters.set(voters.all as f64);
        self.voters_reachable.set(voters.reachable as f64);
        if let Some(bundle) = status.bundle {
            self.bundle_left.set(bundle.left_s as f64);
            self.bundle_lifetime.set(bundle.lifetime_s as f64);
            self.bundle_needs_root.set(u8::from(bundle.needs_root));
            self.bundle_chain_full
                .set(f64::from(bundle.chain_percent()) / 100.0);
        }
        let own = status.nodes.iter().filter(|node| node.id == status.node);
        for space in own.clone().flat_map(|node| &node.disks) {
            self.set_disk_space(space);
        }
        for certificate in own.flat_map(|node| &node.tls_certificates) {
            self.set_tls_certificate(certificate);
        }
    }

    /// Sets the gauges for the replicated state and its storage. They too are read only for a
    /// scrape.
    pub(crate) fn set_consensus(&self, consensus: &Consensus) {
        let (counts, applied) = {
            let state = consensus.state.read();
            self.tasks.set(state.remembered_tasks() as f64);
            self.principals.set_usage(state.usages());
            (state.counts(), state.index())
        };
        let figures = consensus.figures();
        for (gauge, count) in [
            (&self.grants_held, counts.grants),
            (&self.sessions, counts.sessions),
            (&self.records, counts.records),
            (&self.record_bytes, counts.record_bytes),
            (&self.scope_rows, counts.rows),
            (&self.waits, counts.waits),
            (&self.followers_stalled, figures.stalled),
        ] {
            gauge.set(count as f64);
        }
        for (gauge, index) in [
            (&self.applied_index, Some(applied)),
            (&self.snapshot_index, figures.snapshot),
            (&self.checkpoint_index, figures.checkpoint),
            (&self.purged_index, figures.purged),
        ] {
            gauge.set(index.unwrap_or(0) as f64);
        }
        self.disk_lost.set(u8::from(consensus.own_loss().is_some()));
    }

    /// Sets a disk's gauges. They are registered on first use, so that a node without scheduled
    /// backups has no series for a backup disk.
    fn set_disk_space(&self, space: &v1::DiskSpace) {
        const FREE: &str = "epochd_disk_free_bytes";
        const WANTED: &str = "epochd_disk_wanted_bytes";
        metrics::with_local_recorder(&*self.recorder, || {
            describe_gauge!(FREE, "Free space on the disk of the data or the backups");
            describe_gauge!(WANTED, "With less free space, that disk is nearly full");
            for (name, bytes) in [(FREE, space.free_bytes), (WANTED, space.wanted_bytes)] {
                gauge!(name, "disk" => space.disk.clone()).set(bytes as f64);
            }
        });
    }

    /// Sets a TLS certificate's gauges. They are registered on first use, so that a listener
    /// without TLS has no series.
    fn set_tls_certificate(&self, certificate: &v1::TlsCertificate) {
        const LEFT: &str = "epochd_tls_certificate_left_seconds";
        const LIFETIME: &str = "epochd_tls_certificate_lifetime_seconds";
        metrics::with_local_recorder(&*self.recorder, || {
            describe_gauge!(LEFT, "Time until a listener's TLS certificate expires");
            describe_gauge!(LIFETIME, "The whole lifetime of that certificate");
            for (name, seconds) in [
                (LEFT, certificate.left_s),
                (LIFETIME, certificate.lifetime_s),
            ] {
                gauge!(name, "listener" => certificate.listener.clone()).set(seconds as f64);
            }
        });
    }

    /// All metrics in Prometheus' text format.
    pub(crate) fn render(&self) -> String {
        self.recorder.handle().render()
    }

    /// Keeps the histograms' memory bounded on a node that nobody scrapes. Never returns.
    pub(crate) async fn keep_bounded(self) {
        let mut tick = tokio::time::interval(UPKEEP_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.recorder.handle().run_upkeep();
        }
    }
}

/// Counts the refusals for one reason. It keeps its own count, because the web page needs to read
/// it and a [`Counter`] cannot be read.
#[derive(Debug)]
struct RefusalCounter {
    reason: Reason,
    exported: Counter,
    count: AtomicU64,
    /// When the latest refusal happened, in milliseconds since boot.
    latest_ms: AtomicU64,
}

/// How often this process has refused calls for one reason.
#[derive(Debug, Clone, Copy)]
pub struct Refusals {
    /// Why the calls were refused.
    pub reason: Reason,
    /// How many calls were refused.
    pub count: u64,
    /// How long ago the latest refusal was.
    pub age_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the memory of this process that is in use, in bytes.
    fn resident_bytes() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        let pages: usize = statm.split(' ').nth(1).unwrap().parse().unwrap();
        pages * rustix::param::page_size()
    }

    #[tokio::test(start_paused = true)]
    async fn histograms_that_nobody_scrapes_do_not_grow() {
        const VALUES: usize = 100_000;
        const ROUNDS: usize = 100;
        let metrics = Metrics::new(1, &[]);
        let kept = metrics.clone();
        tokio::spawn(kept.keep_bounded());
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
