//! Findings about credentials that expire: the nodes' TLS certificates, and bearer tokens.

use super::finding::finding;
use crate::duration;
use crate::v1::{ExpiringTokens, Finding, StatusResponse, TlsCertificate};

const DUE_WITHIN_S_MAX: u64 = 30 * 86_400;

/// Returns whether a credential is both in the last fifth of its lifetime and in its last 30 days.
/// An automatic renewal usually happens while a third of the lifetime is left, so a credential that
/// is renewed on that schedule is not reported.
#[must_use]
pub fn is_due_for_renewal(left_s: u64, lifetime_s: u64) -> bool {
    left_s < (lifetime_s / 5).min(DUE_WITHIN_S_MAX)
}

/// Returns one finding for each certificate that is due for renewal or has expired. All tokens
/// share a single finding.
pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    let of_certificates = status.nodes.iter().flat_map(|node| {
        let all = node.tls_certificates.iter();
        all.filter_map(|certificate| of_certificate(node.id, certificate))
    });
    of_certificates.chain(status.expiring_tokens.as_ref().map(of_tokens))
}

fn of_tokens(tokens: &ExpiringTokens) -> Finding {
    let first = match tokens.label.as_ref().zip(tokens.principal.as_ref()) {
        Some((label, principal)) => format!("the token {label} of {principal}"),
        None => "another principal's token".to_owned(),
    };
    let others = match tokens.count {
        0 | 1 => String::new(),
        count => format!(", as the first of {count} (see epochctl permission list)"),
    };
    finding(
        "token_expiring",
        format!(
            "{first} expires in {}{others}",
            duration::rough(tokens.left_s)
        ),
        "add its successor, or remove it: `epochctl permission token --help`",
    )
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
        left_s if is_due_for_renewal(left_s, *lifetime_s) => (
            "tls_expiring",
            format!("expires in {}", duration::rough(left_s)),
        ),
        _ => return None,
    };
    Some(finding(
        kind,
        format!("the TLS certificate of node {node}'s {listener} listener {end}"),
        match listener.as_str() {
            "client" => {
                "if `epochctl cluster form` issued it, run that again; otherwise replace its files, \
                 which the node reads without a restart"
            }
            _ => "replace its files; the node reads them without a restart",
        },
    ))
}
