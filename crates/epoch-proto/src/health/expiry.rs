//! Findings about credentials that expire: the nodes' TLS certificates and CAs, and bearer tokens.

use super::finding::finding;
use crate::duration;
use crate::v1::{ExpiringTokens, Finding, StatusResponse, TlsCertificate};

const DUE_WITHIN_S_MAX: u64 = 30 * 86_400;
/// A CA is reported earlier than other credentials, because all clients may need its successor.
const CA_DUE_WITHIN_S_MAX: u64 = 180 * 86_400;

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
        all.filter_map(|certificate| certificate.finding(node.id))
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

impl TlsCertificate {
    /// Returns the finding about this certificate of `node`, if the certificate is due for renewal
    /// or has expired.
    #[doc(hidden)]
    #[must_use]
    pub fn finding(&self, node: u64) -> Option<Finding> {
        let listener = self.listener.as_str();
        let (subject, action) = match listener {
            "peer_ca" => (
                format!("the CA of node {node}'s peer certificate"),
                "run `epochctl cluster form`; if the CA is your own, see \"Replace the peer CA\" in \
                 the manual's \"TLS\"",
            ),
            "server_ca" => (
                format!("the CA of node {node}'s server certificate"),
                "if `epochctl cluster form` made it, run that, give all clients the new client-ca.pem, \
                 and run it again with --clients-have-ca; otherwise get a certificate from a newer CA",
            ),
            _ => (
                format!("the TLS certificate of node {node}'s {listener} listener"),
                "run `epochctl cluster form`; if the node has no ticket, or the CA is your own, replace \
                 the certificate's files, which the node reads without a restart",
            ),
        };
        let is_ca = listener.ends_with("_ca");
        let is_due = match is_ca {
            true => self.left_s < (self.lifetime_s / 5).min(CA_DUE_WITHIN_S_MAX),
            false => is_due_for_renewal(self.left_s, self.lifetime_s),
        };
        let (kind, end) = match self.left_s {
            0 if is_ca => ("tls_expired", "has expired".to_owned()),
            0 => ("tls_expired", "has expired, so connections fail".to_owned()),
            left_s if is_due => (
                "tls_expiring",
                format!("expires in {}", duration::rough(left_s)),
            ),
            _ => return None,
        };
        Some(finding(kind, format!("{subject} {end}"), action))
    }
}
