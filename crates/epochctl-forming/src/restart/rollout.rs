//! What Kubernetes reports of a StatefulSet's pods, and which restarts that alone rules out.

use std::time::UNIX_EPOCH;

use epochd_enrolment::messages::ListedNode;
use serde_json::Value;

/// The container that runs the node. A pod may have sidecars.
const CONTAINER: &str = "epochd";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PodState {
    /// The pod is terminating, or does not exist.
    Going,
    /// The node's container does not run: it is not scheduled, lacks its image, or has crashed.
    Stopped,
    /// The node's container runs. Although it is not ready, it may be a part of the quorum.
    Unready,
    /// The pod has been ready since this time, in milliseconds since 1970.
    Ready(u64),
}

#[derive(Debug)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) node: ListedNode,
    pub(super) state: PodState,
    pub(super) is_outdated: bool,
    /// The pod's `metadata`, for the preconditions of its deletion.
    pub(super) metadata: Value,
}

impl Pod {
    /// Reads the API server's `object`, which is `null` for a pod that does not exist. `revision` is
    /// that of the StatefulSet's current template.
    pub(super) fn of(name: String, node: ListedNode, object: &Value, revision: &Value) -> Self {
        let metadata = object["metadata"].clone();
        Self {
            name,
            node,
            state: state_of(object),
            is_outdated: !object.is_null()
                && metadata["labels"]["controller-revision-hash"] != *revision,
            metadata,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(self.state, PodState::Ready(_))
    }
}

fn state_of(pod: &Value) -> PodState {
    if pod.is_null() || !pod["metadata"]["deletionTimestamp"].is_null() {
        return PodState::Going;
    }
    let find = |list: &str, key: &str, wanted: &str| {
        let mut items = pod["status"][list].as_array()?.iter();
        items.find(|item| item[key] == wanted)
    };
    if let Some(ready) = find("conditions", "type", "Ready")
        && ready["status"] == "True"
    {
        return PodState::Ready(unix_ms(&ready["lastTransitionTime"]).unwrap_or_default());
    }
    match find("containerStatuses", "name", CONTAINER) {
        Some(container) if container["state"]["running"].is_object() => PodState::Unready,
        _ => PodState::Stopped,
    }
}

fn unix_ms(time: &Value) -> Option<u64> {
    let time = humantime::parse_rfc3339(time.as_str()?).ok()?;
    u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

#[derive(Debug)]
pub(super) struct Rollout {
    /// One pod for each ordinal, in their order.
    pub(super) pods: Vec<Pod>,
    /// The StatefulSet's `minReadySeconds`, which allows for DNS caches.
    pub(super) settle_s: u64,
}

impl Rollout {
    /// The pods to restart. Those that are not ready come first, because the new template may mend
    /// them.
    pub(super) fn outdated(&self) -> Vec<&Pod> {
        let last_first = self.pods.iter().rev();
        let mut outdated: Vec<_> = last_first.filter(|pod| pod.is_outdated).collect();
        outdated.sort_by_key(|pod| pod.is_ready());
        outdated
    }

    /// Checks that the pods' states allow the running pod `stopping` to stop.
    pub(super) fn check_others(&self, stopping: &Pod, now_ms: u64) -> Result<(), String> {
        let settle_s = self.settle_s;
        // Name a pod that is down before one that only has to settle.
        let mut pods: Vec<_> = self.pods.iter().collect();
        pods.sort_by_key(|pod| pod.is_ready());
        for Pod { name, state, .. } in pods {
            match *state {
                // The leader may still count on a node that is about to stop.
                PodState::Going => return Err(format!("{name} is restarting")),
                _ if *name == stopping.name => {}
                PodState::Ready(since_ms) if now_ms.saturating_sub(since_ms) / 1_000 < settle_s => {
                    return Err(format!("{name} has been ready for less than {settle_s} s"));
                }
                PodState::Stopped | PodState::Unready if stopping.is_ready() => {
                    return Err(format!("{name} is not ready"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Outdated pods, from one letter each: Ready, Just ready, Unready, Crashed, Terminating, Missing.
    fn rollout(letters: &str) -> Rollout {
        let pod = |(ordinal, letter)| {
            let container = if letter == 'C' { "waiting" } else { "running" };
            let object = json!({
                "metadata": { "deletionTimestamp": (letter == 'T').then_some("soon") },
                "status": {
                    "conditions": [{
                        "type": "Ready",
                        "status": if "RJT".contains(letter) { "True" } else { "False" },
                        "lastTransitionTime": format!("1970-01-01T00:00:{}Z", 30 + u8::from(letter == 'J')),
                    }],
                    "containerStatuses": [
                        { "name": "sidecar", "state": { "running": {} } },
                        { "name": "epochd", "state": { container: {} } },
                    ],
                },
            });
            let object = if letter == 'M' { Value::Null } else { object };
            Pod::of(
                format!("e-{ordinal}"),
                "e".parse().unwrap(),
                &object,
                &json!("new"),
            )
        };
        Rollout {
            pods: letters.chars().enumerate().map(pod).collect(),
            settle_s: 30,
        }
    }

    #[test]
    fn a_ready_pod_stops_only_while_all_others_have_been_ready_for_long_enough() {
        for (letters, may_stop) in [
            ("RRR", true),
            ("JRR", true),
            ("RRJ", false),
            ("RUR", false),
            ("RRRRC", false),
            ("RTR", false),
            ("RRM", false),
            ("URC", true),
            ("URT", false),
            ("TRR", false),
        ] {
            let rollout = rollout(letters);
            let checked = rollout.check_others(&rollout.pods[0], 60_000);
            assert_eq!(checked.is_ok(), may_stop, "{letters}: {checked:?}");
        }
        let rollout = rollout("RJC");
        let checked = rollout.check_others(&rollout.pods[0], 60_000);
        assert_eq!(checked.unwrap_err(), "e-2 is not ready");
    }

    #[test]
    fn pods_that_are_down_come_first() {
        let rollout = rollout("CRURM");
        let outdated = rollout.outdated();
        let names: Vec<_> = outdated.iter().map(|pod| pod.name.as_str()).collect();
        assert_eq!(names, ["e-2", "e-0", "e-3", "e-1"]);
        assert_eq!(outdated[0].state, PodState::Unready);
        assert_eq!(outdated[1].state, PodState::Stopped);
    }
}
