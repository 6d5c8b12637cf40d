//! Chooses the node from which `backup save` downloads.

use std::time::Duration;

use epoch_client::Client;
use epoch_proto::v1;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::args::Globals;
use crate::exit::{CliError, CliResult, UNAVAILABLE};

/// How often to check whether a node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the client's node has applied every write that was acknowledged so far, and returns that
/// log index.
///
/// This is done before the backup call for two reasons. A node of an earlier version sends its
/// state without checking that the state is current. And without a quorum, the backup call would
/// wait ten minutes, whereas the calls here fail at the deadline.
pub(super) async fn reach_current_node(client: &Client, deadline: Duration) -> CliResult<u64> {
    // Every version answers this call only after a quorum has confirmed the leader.
    let confirmed = v1::ListPermissionsRequest {
        limit: 1,
        page: None,
    };
    client.list_permissions(confirmed).await.map_err(|error| {
        let has_answered = error.reason().is_some();
        match CliError::from(error) {
            error if has_answered && error.code == UNAVAILABLE => {
                error.with_next_step("if the quorum is lost, --stale saves what is left")
            }
            error => error,
        }
    })?;
    let last = client.members().await?.last;
    let ends = Instant::now().checked_add(deadline);
    loop {
        let applied = client.status().await?.applied;
        if applied >= last {
            return Ok(last);
        }
        if ends.is_some_and(|ends| Instant::now() >= ends) {
            return Err(behind(applied, last));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn behind(index: u64, acknowledged: u64) -> CliError {
    let message = format!("the node is at log index {index}, and the leader at {acknowledged}");
    CliError::unavailable(message, "nothing was saved: try again, or another node")
}

/// Returns a client of the endpoint that has applied the most log entries. Finding that endpoint needs
/// no quorum.
pub(super) async fn most_advanced_node(cli: &Globals) -> CliResult<Client> {
    let mut asking = JoinSet::new();
    for endpoint in cli.endpoints() {
        let client = cli.connect([endpoint.clone()])?;
        asking.spawn(async move {
            tokio::select! {
                biased;
                unreachable = client.unreachable() => Err(unreachable),
                status = client.status() => status.map(|status| (status, endpoint)),
            }
        });
    }
    let answers = asking.join_all().await;
    let usable = answers
        .iter()
        .flatten()
        .filter(|(status, _)| has_state(status));
    if let Some((_, endpoint)) = usable.max_by_key(|(status, _)| status.applied) {
        return cli.connect([endpoint.clone()]);
    }
    // A node's refusal explains more than the silence of the others.
    let errors = answers.into_iter().filter_map(Result::err);
    let error = errors.max_by_key(|error| error.reason().is_some());
    Err(error.map_or_else(
        || {
            CliError::unavailable(
                "these nodes are empty or have lost their disks",
                "ask another",
            )
        },
        CliError::from,
    ))
}

fn has_state(status: &v1::StatusResponse) -> bool {
    let is_lost = |node: &v1::Node| node.id == status.node && node.state == "lost";
    status.applied > 0 && !status.nodes.iter().any(is_lost)
}
