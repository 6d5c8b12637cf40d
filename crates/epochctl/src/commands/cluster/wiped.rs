//! Finds the voters whose disks were wiped, and in whose place an empty node waits with the ticket.
//!
//! A waiting node keeps its peer port closed, so the members see it only as not answering. Its client
//! port says that it waits.

use epoch_proto::{health, v1};
use tokio::task::JoinSet;

use super::view::LEADER_ANSWERS_WITHIN;

/// A waiting node's answer is far shorter than this.
const ANSWER_BYTES_MAX: usize = 4_096;

/// Gives each such voter the state `lost` in `status`, and judges the cluster's health again.
pub(super) async fn mark_wiped_voters(status: &mut v1::StatusResponse) {
    // While a cluster is being formed, its voters wait too.
    if status.applied == 0 {
        return;
    }
    let mut probes = JoinSet::new();
    for (index, node) in status.nodes.iter().enumerate() {
        if node.role != "learner" && node.state == "unheard" {
            for scheme in ["https", "http"] {
                let url = format!("{scheme}://{}/readyz", node.client);
                probes.spawn(async move { is_waiting(url).await?.then_some(index) });
            }
        }
    }
    for index in probes.join_all().await.into_iter().flatten() {
        "lost".clone_into(&mut status.nodes[index].state);
        status.health = Some(health::assess(status));
    }
}

/// Asks without checking the certificate, because a waiting node has none that a CA has signed. The
/// request carries no credential, and the answer only changes the advice.
async fn is_waiting(url: String) -> Option<bool> {
    let http = reqwest::ClientBuilder::new()
        .tls_danger_accept_invalid_certs(true)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(LEADER_ANSWERS_WITHIN);
    let mut answer = http.build().ok()?.get(url).send().await.ok()?;
    let mut body = Vec::new();
    while body.len() < ANSWER_BYTES_MAX
        && let Some(chunk) = answer.chunk().await.ok()?
    {
        body.extend_from_slice(&chunk);
    }
    Some(String::from_utf8_lossy(&body).contains(health::AWAITS_ENROLMENT))
}
