//! Chooses the node from which `backup save` downloads.

use epoch_client::Client;
use epoch_proto::v1;
use tokio::task::JoinSet;

use crate::args::Globals;
use crate::commands::cluster::require_supported;
use crate::exit::{CliError, CliResult, UNAVAILABLE};

/// Fails unless the cluster has a quorum, and the client's node is one that sends a current backup.
///
/// Without a quorum, the backup call would wait ten minutes, whereas the calls here fail at the
/// deadline.
pub(super) async fn check_source(client: &Client) -> CliResult {
    // A node answers this call only after a quorum has confirmed the leader.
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
    require_supported(&client.status().await?)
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
