//! Findings about the nodes' TLS certificates.

use super::finding::finding;
use crate::duration;
use crate::v1::{Finding, StatusResponse, TlsCertificate};

/// A certificate is due in the last fifth of its lifetime, but not earlier than this before its
/// expiry. Automatic renewal usually comes with a third left, so it causes no finding.
const DUE_WITHIN_S_MAX: u64 = 30 * 86_400;

/// One finding for each certificate that is due for renewal, or has expired.
pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    status.nodes.iter().flat_map(|node| {
        let all = node.tls_certificates.iter();
        all.filter_map(|certificate| of_certificate(node.id, certificate))
    })
}

fn of_certificate(node: u64, certificate: &TlsCertificate) -> Option<Finding> {
    let TlsCertificate {
        listener,
        left_s,
        lifetime_s,
    } = certificate;
    let (kind, end) = match *left_s {
        0 => (
            "tls_expired",
            "has expired, so new connections fail".to_owned(),
        ),
        left_s if left_s < (lifetime_s / 5).min(DUE_WITHIN_S_MAX) => (
            "tls_expiring",
            format!("expires in {}", duration::rough(left_s)),
        ),
        _ => return None,
    };
    Some(finding(
        kind,
        format!("the TLS certificate of node {node}'s {listener} listener {end}"),
        "replace its files; the node reads them without a restart",
    ))
}
