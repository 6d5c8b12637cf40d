//! `member ok-to-stop` asks the cluster whether grants go on if one node stops.

use std::time::Duration;

use epoch_core::NodeId;
use epoch_proto::{health, v1};
use epochd_enrolment::messages::ListedNode;
use serde_json::json;
use tokio::time::sleep;

use crate::args::{Globals, positive};
use crate::commands::cluster::{best_view, view_at};
use crate::exit::{CliError, CliResult, UNAVAILABLE};
use crate::output::{joined, remark};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Every view must allow the stop for this long, so that a fault from before the question shows. An idle
/// node measures its disk's space and speed every 5 s, and a flush that hangs counts 2 s later.
const STEADY_FOR: Duration = Duration::from_secs(8);

#[derive(Debug, clap::Args)]
pub(crate) struct OkToStopArgs {
    /// The node's id, or its client address as host or host:port.
    #[arg(value_name = "NODE|ADDRESS", value_parser = target)]
    node: Target,
    /// Keep asking for this long. Default: fail at the first no.
    #[arg(long, value_name = "DURATION", value_parser = positive)]
    wait: Option<Duration>,
}

#[derive(Debug, Clone)]
enum Target {
    Id(NodeId),
    /// A client address, as `host:port`.
    Address(String),
}

fn target(text: &str) -> Result<Target, &'static str> {
    let address = || {
        text.parse()
            .ok()
            .map(|listed: ListedNode| Target::Address(listed.client))
    };
    let id = text.parse().ok().map(Target::Id);
    id.or_else(address)
        .ok_or("write a node's id, or its client address as host or host:port")
}

impl OkToStopArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        let begun = epoch_os::clock::boot();
        let mut allowed_since = None;
        let mut printed = String::new();
        loop {
            match self.ask(cli).await {
                Ok(node) => {
                    let since = *allowed_since.get_or_insert_with(epoch_os::clock::boot);
                    if epoch_os::clock::since(since) >= STEADY_FOR {
                        let answer = json!({ "node": node, "ok_to_stop": true });
                        return cli
                            .printer
                            .result(&answer, || format!("node {node} may stop"));
                    }
                }
                // Waiting cannot mend a wrong argument or credential.
                Err(no) if no.code != UNAVAILABLE => return Err(no),
                Err(no) if epoch_os::clock::since(begun) >= self.wait.unwrap_or_default() => {
                    return Err(no);
                }
                Err(no) => {
                    allowed_since = None;
                    if printed != no.message {
                        remark(format!("waiting: {}", no.message));
                        printed = no.message;
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the node's id if the cluster's current view allows the stop.
    async fn ask(&self, cli: &Globals) -> CliResult<NodeId> {
        let status = best_view(cli).await?;
        let node = match &self.node {
            Target::Id(id) => *id,
            Target::Address(address) => member_at(cli, &status, address).await?,
        };
        health::may_stop(&status, node).map_err(|why| {
            CliError::unavailable(
                format!("node {node} must not stop now: {why}"),
                "leave it running, and see `epochctl status`",
            )
        })?;
        Ok(node)
    }
}

/// Finds the member at `address`. If the cluster knows that member by another name, the member
/// itself is asked for its id.
async fn member_at(cli: &Globals, status: &v1::StatusResponse, address: &str) -> CliResult<NodeId> {
    let mut members = status.nodes.iter();
    if let Some(member) = members.find(|member| member.client.eq_ignore_ascii_case(address)) {
        return Ok(member.id);
    }
    let own = view_at(cli, address).await.filter(|own| {
        (&own.cluster_id, &own.incarnation) == (&status.cluster_id, &status.incarnation)
    });
    own.map(|own| own.node).ok_or_else(|| {
        let known = joined(status.nodes.iter().map(|member| &member.client), ", ");
        CliError::unavailable(
            format!("no member has the address {address}, or answers there"),
            format!("give a node's id, or one of {known}"),
        )
    })
}
