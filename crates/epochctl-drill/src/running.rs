//! A cluster that is in use. A drill knows only its API, and disturbs it only while all nodes are up.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use epoch_client::{Client, Endpoint, Options, v1};
use epoch_core::{Holder, Pins, Trust};
use epoch_lab::{Event, NodeState};

use crate::access::Access;
use crate::not_run::NotRun;
use crate::recorder::Recorder;

/// The resolution of the nodes' states in the timeline. It is coarse, because others use the
/// cluster too.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(200);

/// How to drill a cluster that is in use.
#[derive(Debug, Clone)]
pub struct RunningCluster {
    /// The cluster's client addresses.
    pub endpoints: Vec<Endpoint>,
    /// TLS and the token. The deadline is always the default.
    pub options: Options,
    /// The pin under which the cluster's certificates must verify.
    pub pin: Pins,
    /// The holder of the drill's sessions.
    pub holder: Holder,
    /// Each run puts its scopes under a new prefix inside this prefix.
    pub prefix: String,
    /// A shell command that restarts the node in `$DRILL_NODE` on `$DRILL_HOST`.
    pub restart_command: Option<String>,
}

impl RunningCluster {
    pub(crate) fn access(&self) -> Access {
        Access {
            endpoints: self.endpoints.clone(),
            options: self.options.clone(),
            pin: self.pin.clone(),
            holder: self.holder.to_string(),
        }
    }

    /// Checks, by reads alone, that all nodes are up and that the pin belongs to this cluster.
    pub(crate) async fn check(&self, client: &Client) -> Result<(), NotRun> {
        let mut members = client.members().await?.members;
        if members
            .iter()
            .any(|member| matches!(member.state.as_str(), "empty" | "behind"))
        {
            // Just after a cluster has formed, the leader's last ping of a node may be from before
            // that node had its log. So wait, and ask again.
            tokio::time::sleep(Duration::from_secs(1)).await;
            members = client.members().await?.members;
        }
        if let Err(error) = check_all_up(&members) {
            return Err(NotRun::Unhealthy(error.to_string()));
        }
        self.check_pin(client).await
    }

    pub(crate) async fn check_pin(&self, client: &Client) -> Result<(), NotRun> {
        let (bundles, _statements) = client.bundles(0).await?;
        let adopted = Trust::new(self.pin.clone()).adopt(&bundles);
        adopted.map_err(|error| anyhow!("the pin is not this cluster's: {error}"))?;
        Ok(())
    }
}

/// Fails with a sentence about each node that is not up.
pub(crate) fn check_all_up(members: &[v1::Member]) -> Result<()> {
    let describe = |member: &v1::Member| match member.state.as_str() {
        "unheard" => format!(
            "node {} ({}) is down or unreachable",
            member.id, member.client
        ),
        state => format!("node {} ({}) is {state}", member.id, member.client),
    };
    let down = members.iter().filter(|member| member.state != "up");
    let down: Vec<_> = down.map(describe).collect();
    if !down.is_empty() {
        bail!("{}", down.join(", and "));
    }
    Ok(())
}

/// Records the nodes' states, as the node that answers sees them. Never returns.
pub(crate) async fn observe(client: Client, log: Recorder) {
    let mut last = BTreeMap::new();
    loop {
        let status = client.status().await.unwrap_or_default();
        for node in &status.nodes {
            let state = match node.state.as_str() {
                "unheard" => NodeState::Silent,
                "up" if status.leader == Some(node.id) => NodeState::Leader(status.term),
                "up" if status.leader.is_some() => NodeState::Follower,
                _ => NodeState::Unready,
            };
            if last.insert(node.id, state) != Some(state) {
                log.record(Event::Node {
                    node: node.id,
                    state,
                });
            }
        }
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
}
