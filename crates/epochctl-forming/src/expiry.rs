//! Finds the certificates and CAs that are near their end, although the run has renewed all that it
//! can. The cluster's status is the source, because it also covers nodes without a ticket.

use epoch_proto::v1::TlsCertificate;
use epochd_enrolment::Certificate;

use crate::authorities::{DAY_S, StoredCa, age_s, left_s};
use crate::cluster::LiveCluster;
use crate::entries::{CLIENT_CA, CaKind};
use crate::error::{FormError, Refusal, Result};
use crate::peers::Peer;
use crate::run::Run;
use crate::servers::certificate_of;
use crate::survey::{RunningNode, Survey};

impl Run<'_> {
    /// Returns what the operator must still do for the server certificates, each with its next
    /// step. Refuses if a peer certificate or its CA is near its end.
    pub(crate) async fn check_expiry(
        &self,
        survey: &Survey,
        cluster: &LiveCluster,
    ) -> Result<Vec<String>> {
        let mut duties = Vec::new();
        let awaits_clients = self.awaits_clients(survey).await?;
        if awaits_clients {
            duties.push(format!(
                "the nodes still use the old server CA: give all clients the new {}, and then run \
                 this again with --clients-have-ca",
                CLIENT_CA.certificate
            ));
        }
        let server_ca = self.store.ca(CaKind::Server).await?;
        for reported in cluster.client.status().await?.nodes {
            let is_same =
                |node: &&RunningNode| node.identity.is_some_and(|own| own.node == reported.id);
            let node = survey.running.iter().find(is_same);
            for certificate in &reported.tls_certificates {
                let Some(finding) = certificate.finding(reported.id) else {
                    continue;
                };
                let problem = finding.problem;
                if node.is_some_and(|node| is_renewed(node, certificate, &server_ca)) {
                    return Err(FormError::Unfinished(format!(
                        "the status still says that {problem}"
                    )));
                }
                let is_able = node.and_then(Peer::of).is_some();
                match certificate.listener.as_str() {
                    "peer" | "peer_ca" if !is_able => return Err(Refusal::TakesNoRenewal(problem).into()),
                    "peer" | "peer_ca" => return Err(Refusal::NotRenewed(problem).into()),
                    "server_ca" if awaits_clients => {}
                    _ => duties.push(format!(
                        "{problem}, and this command cannot renew it: if the CA is your own, replace the \
                         node's files; otherwise start the nodes with the ticket, put the CA's two files \
                         into --keys, and run this again"
                    )),
                }
            }
        }
        Ok(duties)
    }
}

/// Whether the node already has a successor of the `reported` certificate. The status lags by a
/// second or two.
fn is_renewed(node: &RunningNode, reported: &TlsCertificate, server_ca: &StoredCa<'_>) -> bool {
    let peer_ca = |peer: Peer<'_>| peer.cas().find(|ca| peer.certificate.is_issued_by(ca));
    let described: Option<Certificate> = match reported.listener.as_str() {
        "peer" => Peer::of(node).map(|peer| peer.certificate),
        "peer_ca" => Peer::of(node).and_then(peer_ca),
        "client" => certificate_of(&node.seen).filter(|own| server_ca.issuer_of(own).is_some()),
        _ => certificate_of(&node.seen).and_then(|own| server_ca.issuer_of(&own)),
    };
    // An old certificate that outlasts the reported date has an intermediate CA that expires first.
    let is_new = |own: &Certificate| reported.listener.ends_with("_ca") || age_s(own) < 2 * DAY_S;
    described.is_some_and(|own| is_new(&own) && left_s(&own) > reported.left_s + DAY_S)
}
