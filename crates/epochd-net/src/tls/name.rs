//! The name in a node's certificate.

use std::fmt;
use std::str::FromStr;

use epoch_core::{ClusterId, NodeId};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

/// The URI in a node's certificate: `epochd://<cluster id>/node/<node id>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerName {
    /// The node's cluster.
    pub cluster_id: ClusterId,
    /// The node's id.
    pub node: NodeId,
}

/// Why a certificate does not name a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerNameError {
    #[error("it is not a certificate: {0}")]
    Certificate(webpki::Error),
    #[error("it names no node (a URI of the form epochd://<cluster id>/node/<node id>)")]
    None,
    #[error("it names several nodes")]
    Several,
    #[error("it is of node {0} of another cluster")]
    Cluster(NodeId),
    #[error("it is of node {found}, and not of node {wanted}")]
    Node { found: NodeId, wanted: NodeId },
    #[error("it is a node's, and nodes are no clients")]
    Peer,
}

const SCHEME: &str = "epochd://";
const NODE: &str = "/node/";

impl PeerName {
    /// Reads the node's name from a certificate, without verifying the certificate.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<Self, PeerNameError> {
        let mut names = uris(certificate)?
            .into_iter()
            .filter_map(|uri| uri.parse().ok());
        match (names.next(), names.next()) {
            (Some(name), None) => Ok(name),
            (None, _) => Err(PeerNameError::None),
            (Some(_), Some(_)) => Err(PeerNameError::Several),
        }
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&epochd_enrolment::peer_uri(self.cluster_id, self.node))
    }
}

impl FromStr for PeerName {
    type Err = PeerNameError;

    fn from_str(uri: &str) -> Result<Self, PeerNameError> {
        let parse = || {
            let (cluster_id, node) = uri.strip_prefix(SCHEME)?.split_once(NODE)?;
            let cluster_id = cluster_id.parse().ok()?;
            let node = node.parse().ok()?;
            Some(Self { cluster_id, node })
        };
        // Accept only the canonical spelling, because other tools compare the URI as text.
        parse()
            .filter(|name| name.to_string() == uri)
            .ok_or(PeerNameError::None)
    }
}

/// Whether a URI resembles a node's name, of any cluster, even a malformed one.
pub(super) fn looks_like_peer(uri: &str) -> bool {
    let head = uri.get(..SCHEME.len());
    head.is_some_and(|head| head.eq_ignore_ascii_case(SCHEME)) && uri.contains(NODE)
}

/// The URIs among a certificate's subject alternative names.
pub(super) fn uris(certificate: &CertificateDer<'_>) -> Result<Vec<String>, PeerNameError> {
    let certificate = EndEntityCert::try_from(certificate).map_err(PeerNameError::Certificate)?;
    Ok(certificate.valid_uri_names().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_uri_is_a_name_but_lookalikes_are_recognised() {
        const CLUSTER: &str = "01890a5d-ac96-474b-bcce-b302099a8057";
        let uri = format!("epochd://{CLUSTER}/node/2");
        let name: PeerName = uri.parse().unwrap();
        assert_eq!((name.node, &name.to_string()), (2, &uri));
        let nodes = ["/", "/02", "/+2", "/2/"].map(|node| uri.replace("/2", node));
        let clusters = [&CLUSTER.to_uppercase(), "x", ""].map(|id| uri.replace(CLUSTER, id));
        let scheme = uri.replace("epochd", "EPOCHD");
        for uri in nodes.iter().chain(&clusters).chain([&scheme]) {
            assert!(
                uri.parse::<PeerName>().is_err() && looks_like_peer(uri),
                "{uri}"
            );
        }
        let https = uri.replace("epochd", "https");
        for uri in ["", "é", "epochd-user:operator", "epochd://x", &https] {
            assert!(
                uri.parse::<PeerName>().is_err() && !looks_like_peer(uri),
                "{uri}"
            );
        }
    }
}
