//! After the faults, the probe checks whether the cluster serves, and whether each node's status
//! agrees with that.

use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::v1::cluster_service_client::ClusterServiceClient;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::record_service_client::RecordServiceClient;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::{duration, health, v1};
use futures::future::{join_all, try_join_all};
use tokio::time::sleep;

use crate::caller::{ANSWER_WITHIN, Caller, Connection, keep_alive};
use crate::cluster::OPERATOR;
use crate::tenants::BURST;
use crate::{Millis, recording};

const RETRY_AFTER: Duration = Duration::from_millis(500);
/// If flushes take at least this long, the manual allows calls to fail while the health verdict is
/// only `degraded`.
const FAILING_FLUSH: Millis = 3_000;

/// How long a job may take. Each of its calls is forwarded, and may have to wait for an earlier log
/// entry and for a purge of the log.
pub(crate) fn job_within(commit_time: Millis) -> Millis {
    ANSWER_WITHIN + 24 * commit_time
}

/// The effects of the faults that never end. They decide which health verdicts a node may report.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Damage {
    /// Whether all nodes work. If a lasting fault disables one, the verdict `healthy` is wrong.
    pub(crate) is_whole: bool,
    /// If writes may depend on a slow disk, this is that disk's flush time. Otherwise it is 0.
    pub(crate) needed_flush: Millis,
}

impl Damage {
    fn allows(self, verdict: &str, has_served: bool) -> bool {
        match verdict {
            health::HEALTHY => has_served && self.is_whole,
            health::DEGRADED => has_served || self.needed_flush >= FAILING_FLUSH,
            health::UNAVAILABLE => !has_served,
            _ => false,
        }
    }
}

/// Probes through each node.
pub(crate) async fn probe(caller: Caller, within: Millis, damage: Damage) {
    let through = async |node| {
        loop {
            let (verdict, served) = try_once(&caller, node, within).await;
            let is_true = verdict
                .as_deref()
                .is_none_or(|verdict| damage.allows(verdict, served.is_ok()));
            let is_done = recording::with(|recording| {
                let probes = &mut recording.probes;
                match probes.doubted.get_mut(&node) {
                    Some(why) if !is_true => {
                        *why = format!("is {verdict:?}, and a probe gives {served:?}")
                    }
                    _ => drop(probes.doubted.remove(&node)),
                }
                probes.has_served && !probes.doubted.contains_key(&node)
            });
            if is_done {
                return;
            }
            sleep(RETRY_AFTER).await;
        }
    };
    join_all((1..=caller.nodes).map(through)).await;
}

/// Runs a small job through `node`. Returns the node's health verdict after the job, if it gives
/// one, and the job's result. If no large job has succeeded on any node yet, a large job runs
/// first.
async fn try_once(
    caller: &Caller,
    node: NodeId,
    within: Millis,
) -> (Option<String>, Result<(), String>) {
    let to = || caller.connection(node, OPERATOR);
    let run = async |writes| {
        let scope = format!("probe/{node}/{}/{writes}", caller.network.now());
        caller
            .bounded(node, within, Box::pin(job(to(), scope, writes)))
            .await
    };
    if !recording::with(|recording| recording.probes.has_served) && run(BURST).await.is_ok() {
        recording::with(|recording| recording.probes.has_served = true);
    }
    let served = run(1).await;
    let mut cluster = ClusterServiceClient::new(to());
    let status = caller
        .bounded(node, ANSWER_WITHIN, cluster.status(v1::StatusRequest {}))
        .await;
    let verdict = status
        .ok()
        .and_then(|status| Some(status.into_inner().health?.verdict));
    (
        verdict,
        served.map_err(|status| status.message().to_owned()),
    )
}

/// Takes a scope, writes its record `writes` times at once, and renews the session.
async fn job(to: Connection, scope: String, writes: usize) -> tonic::Result<()> {
    let open = v1::OpenRequest {
        holder: OPERATOR.to_owned(),
        ttl: Some(duration::from_ms(600_000)),
        ..v1::OpenRequest::default()
    };
    let session_id = SessionServiceClient::new(to.clone())
        .open(open)
        .await?
        .into_inner()
        .session_id;
    let acquire = v1::AcquireRequest {
        scope: scope.clone(),
        session_id: session_id.clone(),
        request_id: 1,
        ..v1::AcquireRequest::default()
    };
    let epoch = EpochServiceClient::new(to.clone())
        .acquire(acquire)
        .await?
        .get_ref()
        .epoch;
    let put = v1::PutRecordRequest {
        scope,
        epoch,
        session_id: session_id.clone(),
        value: vec![0; 4_096],
        ..v1::PutRecordRequest::default()
    };
    let write = async |_| RecordServiceClient::new(to.clone()).put(put.clone()).await;
    try_join_all((0..writes).map(write)).await?;
    keep_alive(to, session_id).await
}

#[test]
fn degraded_goes_with_a_failed_probe_only_beside_a_needed_disk_that_takes_seconds() {
    let allows = |needed_flush, verdict| {
        let is_whole = true;
        Damage {
            is_whole,
            needed_flush,
        }
        .allows(verdict, false)
    };
    assert!(allows(5_000, health::DEGRADED) && allows(5_000, health::UNAVAILABLE));
    assert!(!allows(1_000, health::DEGRADED) && !allows(5_000, health::HEALTHY));
}
