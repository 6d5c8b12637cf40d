//! Chooses the node whose view of the cluster a command uses.

use std::time::Duration;

use epoch_client::{Client, Endpoint, Error};
use epoch_core::Reason;
use epoch_proto::v1;

use crate::args::Globals;
use crate::exit::{CliError, CliResult};

/// How long to wait for the leader's own view. The wait is short, because followers still name a leader
/// that has just failed.
pub(super) const LEADER_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Fetches the most informative status. With one endpoint, that is the endpoint's own status. With
/// several endpoints, it is the leader's status, because only the leader learns of a rollback. If the
/// leader does not answer, it is the status of a node that knows the leader, or else of the first node
/// that answers.
pub(crate) async fn best_view(cli: &Globals) -> CliResult<v1::StatusResponse> {
    let mut client = cli.connect(cli.endpoints())?;
    let mut status = without_retries(&client).await?;
    for endpoint in cli.endpoints() {
        if status.leader.is_none()
            && let Ok(other) = cli.connect([endpoint])
            && let Ok(view) = without_retries(&other).await
            && view.leader.is_some()
            && view.cluster_id == status.cluster_id
        {
            client = other;
            status = view;
        }
    }
    let leaders_view = async {
        client.find_leader().await;
        client.status().await
    };
    if cli.endpoints().count() > 1
        && status.leader.is_some_and(|leader| leader != status.node)
        && let Ok(Ok(view)) = tokio::time::timeout(LEADER_ANSWERS_WITHIN, leaders_view).await
        && view.leader.is_some()
    {
        status = view;
    }
    Ok(status)
}

/// Fails if the status is from a node before 0.2.0, which reports no tolerated failures. Such a node
/// does not know which peers lag, and sends a backup without checking that its state is current.
pub(crate) fn require_supported(status: &v1::StatusResponse) -> CliResult {
    let health = status.health.as_ref();
    if health.is_some_and(|health| health.tolerated_failures.is_some()) {
        return Ok(());
    }
    let message = format!("node {} runs a version before 0.2.0", status.node);
    Err(CliError::refused(Reason::Unimplemented, message).with_next_step(
        "use that node's own epochctl, or upgrade the cluster (upgrade step \"Stop a cluster older \
         than 0.2.0\" in the changelog of 0.3.0)",
    ))
}

/// Returns the status of the node at the client address `address`, if it answers.
pub(crate) async fn view_at(cli: &Globals, address: &str) -> Option<v1::StatusResponse> {
    let endpoint: Endpoint = endpoint_at(cli, address).parse().ok()?;
    without_retries(&cli.connect([endpoint]).ok()?).await.ok()
}

/// Returns the endpoint for a client address that is not among the endpoints, with their scheme.
pub(super) fn endpoint_at(cli: &Globals, address: &str) -> String {
    match cli.endpoints().any(|endpoint| endpoint.is_tls()) {
        true => format!("https://{address}"),
        false => address.to_owned(),
    }
}

pub(super) async fn without_retries(client: &Client) -> Result<v1::StatusResponse, Error> {
    tokio::select! {
        biased;
        unreachable = client.unreachable() => Err(unreachable),
        status = client.status() => status,
    }
}

#[cfg(test)]
mod tests {
    use epoch_proto::health;

    use super::*;

    #[test]
    fn a_node_that_reports_no_tolerated_failures_is_refused_with_the_upgrade_step() {
        let mut status = v1::StatusResponse::default();
        for health in [None, Some(v1::Health::default())] {
            status.health = health;
            let refusal = require_supported(&status).unwrap_err();
            assert!(refusal.next_step.contains("upgrade step"), "{refusal:?}");
        }
        status.health = Some(health::assess(&status));
        require_supported(&status).unwrap();
    }
}
