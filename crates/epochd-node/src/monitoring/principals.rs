//! The metrics of each principal, which tell an operator which team waits, and which holds long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::Principal;
use epochd_machine::Usage;
use metrics::{Gauge, Histogram, describe_gauge, describe_histogram, gauge, histogram};
use metrics_exporter_prometheus::PrometheusRecorder;
use parking_lot::Mutex;

pub(super) const QUEUE_SECONDS: &str = "epochd_queue_seconds";
pub(super) const HELD_SECONDS: &str = "epochd_held_seconds";
const SESSIONS: &str = "epochd_principal_sessions";
const GRANTS: &str = "epochd_principal_grants";
const WAITS: &str = "epochd_principal_waits";

/// Times in a queue or under a grant, from 10 ms to an hour, in seconds.
pub(super) const BUCKETS: &[f64] = &[0.01, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0];

/// The most principals that get a label of their own. A series cannot be removed, so these are the
/// first that the process has met.
const LABELS_MAX: usize = 100;
/// The label that all further principals share.
const OTHERS: &str = "(others)";

/// The series that have one label.
#[derive(Debug)]
struct Series {
    queued: Histogram,
    held: Histogram,
    sessions: Gauge,
    grants: Gauge,
    waits: Gauge,
}

impl Series {
    fn register(label: &str) -> Self {
        describe_histogram!(
            QUEUE_SECONDS,
            "Time from a wait's start to its end, by principal"
        );
        describe_histogram!(
            HELD_SECONDS,
            "Time from an epoch's grant to its end, by principal"
        );
        describe_gauge!(SESSIONS, "A principal's live sessions");
        describe_gauge!(GRANTS, "A principal's current grants");
        describe_gauge!(WAITS, "A principal's acquires that wait in a queue");
        let labels = [("principal", label.to_owned())];
        Self {
            queued: histogram!(QUEUE_SECONDS, &labels),
            held: histogram!(HELD_SECONDS, &labels),
            sessions: gauge!(SESSIONS, &labels),
            grants: gauge!(GRANTS, &labels),
            waits: gauge!(WAITS, &labels),
        }
    }

    fn set(&self, usage: Usage) {
        self.sessions.set(usage.sessions);
        self.grants.set(usage.grants);
        self.waits.set(usage.waits);
    }
}

/// The series of all principals. Sessions without a principal have the empty label.
#[derive(Debug)]
pub(crate) struct PrincipalMetrics {
    recorder: Arc<PrometheusRecorder>,
    by_label: Mutex<BTreeMap<String, Series>>,
}

impl PrincipalMetrics {
    pub(super) fn new(recorder: Arc<PrometheusRecorder>) -> Self {
        let by_label = Mutex::default();
        let metrics = Self { recorder, by_label };
        // Register the empty label now, so that a dashboard finds the names before the first grant.
        metrics.with("", |_| ());
        metrics
    }

    pub(crate) fn queued(&self, principal: Option<&Principal>, time: Duration) {
        self.with(label(principal), |series| series.queued.record(time));
    }

    pub(crate) fn held(&self, principal: Option<&Principal>, time: Duration) {
        self.with(label(principal), |series| series.held.record(time));
    }

    /// Sets the gauges, for a scrape. `usage` has each principal once, unless it has no session.
    pub(super) fn set_usage<'a>(
        &self,
        usage: impl Iterator<Item = (Option<&'a Principal>, Usage)>,
    ) {
        let mut by_label = self.by_label.lock();
        let mut sums = BTreeMap::<&str, Usage>::new();
        for (principal, usage) in usage {
            let label = self.admit(&mut by_label, label(principal));
            let sum = sums.entry(label).or_default();
            sum.sessions += usage.sessions;
            sum.grants += usage.grants;
            sum.waits += usage.waits;
        }
        for (label, series) in by_label.iter() {
            series.set(sums.get(label.as_str()).copied().unwrap_or_default());
        }
    }

    fn with(&self, label: &str, record: impl FnOnce(&Series)) {
        let mut by_label = self.by_label.lock();
        let label = self.admit(&mut by_label, label);
        by_label.get(label).map(record);
    }

    /// Returns the label under which to count, and registers its series if it has none.
    fn admit<'a>(&self, by_label: &mut BTreeMap<String, Series>, own: &'a str) -> &'a str {
        if by_label.contains_key(own) {
            return own;
        }
        // The empty label comes on top of the limit.
        let label = if by_label.len() <= LABELS_MAX {
            own
        } else {
            OTHERS
        };
        if !by_label.contains_key(label) {
            let series = metrics::with_local_recorder(&*self.recorder, || Series::register(label));
            by_label.insert(label.to_owned(), series);
        }
        label
    }
}

fn label(principal: Option<&Principal>) -> &str {
    principal.map_or("", Principal::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::metrics::Metrics;

    #[test]
    fn principals_beyond_the_limit_share_one_label() {
        let metrics = Metrics::new(1, &[]);
        let name = |number| Principal::parse(&format!("team \"{number}\"")).unwrap();
        let teams: Vec<_> = (0..LABELS_MAX + 3).map(name).collect();
        let usage = Usage {
            sessions: 1,
            grants: 2,
            waits: 3,
        };
        for team in &teams {
            metrics
                .principals
                .queued(Some(team), Duration::from_secs(2));
        }
        let but_the_first = teams.iter().skip(1).map(|team| (Some(team), usage));
        metrics.principals.set_usage(but_the_first);

        let text = metrics.render();
        for line in [
            r#"epochd_queue_seconds_sum{node="1",principal="team \"0\""} 2"#,
            r#"epochd_principal_waits{node="1",principal="team \"0\""} 0"#,
            r#"epochd_principal_waits{node="1",principal="team \"1\""} 3"#,
            r#"epochd_queue_seconds_count{node="1",principal="(others)"} 3"#,
            r#"epochd_principal_grants{node="1",principal="(others)"} 6"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}");
        }
        let series = text.lines().filter(|line| line.starts_with(SESSIONS));
        assert_eq!(series.count(), LABELS_MAX + 2);
    }
}
