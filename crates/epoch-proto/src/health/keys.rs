//! Findings about the signing keys and the trust bundle.

use super::finding::finding;
use crate::duration;
use crate::v1::{Finding, Node, StatusResponse};

/// A finding is reported once the chain of bundles reaches this percentage of its limit. The alert
/// in alerts.yml has the same threshold.
const CHAIN_LONG_PERCENT: u32 = 75;
const SIGN_WITH_ROOT: &str = "sign the next bundle with the root key: `epochctl key sign --help`";

pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    let of_nodes = status.nodes.iter().filter_map(of_node);
    long_chain(status)
        .into_iter()
        .chain(bundle(status))
        .chain(of_nodes)
}

fn of_node(node: &Node) -> Option<Finding> {
    let id = node.id;
    // Report first that a node cannot write its keys, because such a node cannot offer a new key to
    // replace a missing key.
    if node.keys_unwritable {
        return Some(finding(
            "keys_unwritable",
            format!("node {id} cannot store or erase a signing key"),
            "make keys/ in its data folder writable; its log has the error",
        ));
    }
    node.key_missing.then(|| {
        finding(
            "key_missing",
            format!("node {id} votes, but counts as having no signing key"),
            "add its unendorsed key from `epochctl key list` with the root key: `epochctl key sign \
             --help`; or put its old key back, restart it, and retire the unendorsed one",
        )
    })
}

fn long_chain(status: &StatusResponse) -> Option<Finding> {
    let percent = status.bundle?.chain_percent?;
    (percent >= CHAIN_LONG_PERCENT).then(|| {
        finding(
            "bundle_chain_long",
            format!("the chain of trust bundles is {percent} % full; a full one is not renewed"),
            SIGN_WITH_ROOT,
        )
    })
}

fn bundle(status: &StatusResponse) -> Option<Finding> {
    let bundle = status.bundle?;
    let end = match bundle.left_s {
        0 => "has expired, so resources refuse every certificate".to_owned(),
        left_s => format!("expires in {}", duration::rough(left_s)),
    };
    if bundle.needs_root {
        return Some(finding(
            "bundle_needs_root",
            format!("too few nodes are left to renew the trust bundle, which {end}"),
            SIGN_WITH_ROOT,
        ));
    }
    // The leader renews a bundle after a third of its lifetime, so the renewal is overdue once half
    // of the lifetime has passed.
    (bundle.left_s < bundle.lifetime_s / 2).then(|| {
        finding(
            "bundle_overdue",
            format!("the trust bundle was not renewed, and {end}"),
            "start the nodes that are down; the leader's log says what else it lacks",
        )
    })
}
