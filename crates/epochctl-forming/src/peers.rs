//! The certificates by which nodes authenticate each other: renewing them, and replacing their CA.
//!
//! A replacement has three rounds, and each ends on all nodes before the next begins: trust the new
//! CA too, use a certificate of the new CA, and trust only the new CA. So any two nodes accept each
//! other throughout.

use epochd_enrolment::messages::{Delivery, Identity, PeerDescription};
use epochd_enrolment::{Authority, Certificate, peer_uri};

use crate::authorities::expires_soon;
use crate::cluster::LiveCluster;
use crate::entries::CaKind;
use crate::error::{Refusal, Result};
use crate::nodes::Sighting;
use crate::run::Run;
use crate::survey::{RunningNode, Survey};

/// A running node that can take deliveries for TLS between nodes.
#[derive(Debug)]
pub(crate) struct Peer<'a> {
    seen: &'a Sighting,
    identity: Identity,
    described: &'a PeerDescription,
    pub(crate) certificate: Certificate,
    next_key: String,
}

impl<'a> Peer<'a> {
    /// Returns `None` if the node has no ticket, or does not prove that it has the key of a
    /// certificate with its own name.
    pub(crate) fn of(node: &'a RunningNode) -> Option<Self> {
        let identity = node.identity?;
        let described = node.seen.description.as_ref()?.peer.as_ref()?;
        let certificate = Certificate::parse(&described.chain).ok()?;
        let next_key = certificate.endorsed_key(described.next_key.as_ref()?)?;
        let name = peer_uri(identity.cluster_id, identity.node);
        certificate.uris.contains(&name).then_some(Self {
            seen: &node.seen,
            identity,
            described,
            certificate,
            next_key,
        })
    }

    /// The CAs that the node trusts.
    pub(crate) fn cas(&self) -> impl Iterator<Item = Certificate> {
        self.described
            .cas
            .iter()
            .filter_map(|ca| Certificate::parse(ca).ok())
    }

    fn chains_to(&self, cas: &str) -> bool {
        self.certificate
            .chain_to(cas, &self.described.chain)
            .is_some()
    }
}

impl Run<'_> {
    /// Renews the peer certificates of the store's CA that are near their end. Returns whether it
    /// renewed any. This needs no quorum, so it also mends a cluster whose certificates have expired.
    pub(crate) async fn renew_peers(&self, survey: &Survey) -> Result<bool> {
        let all = survey.running.iter().filter_map(Peer::of);
        let mut has_renewed = false;
        for peer in all.filter(|peer| expires_soon(&peer.certificate)) {
            let ca = self.store.ca(CaKind::Peer).await?;
            if peer.chains_to(ca.pem()) {
                self.renew_peer(&peer, &ca.current()?).await?;
                has_renewed = true;
            }
        }
        Ok(has_renewed)
    }

    async fn renew_peer(&self, peer: &Peer<'_>, ca: &Authority) -> Result {
        peer.seen.check_clock()?;
        let trusted = peer.described.cas.concat();
        let chain = self.issue_peer(ca, peer.identity, &peer.next_key, &trusted)?;
        self.courier
            .deliver(peer.seen, Delivery::PeerCertificate(chain))
            .await?;
        self.changed(format!(
            "issued a peer certificate to node {}",
            peer.identity.node
        ));
        Ok(())
    }

    /// Returns a node's certificate, with the chain that leads to one of the `trusted` CAs.
    pub(crate) fn issue_peer(
        &self,
        ca: &Authority,
        identity: Identity,
        public_key: &str,
        trusted: &str,
    ) -> Result<String> {
        let issued = ca.peer(identity.cluster_id, identity.node, public_key)?;
        let chain = Certificate::parse(&issued)?.chain_to(trusted, &ca.certificate);
        Ok(chain.ok_or_else(|| Refusal::OtherPeerCa(self.store.to_string()))?)
    }

    /// Takes the next round of the peer CA's replacement, if one is due. Returns whether it did.
    /// The running nodes in `survey` must be all members.
    pub(crate) async fn replace_peer_ca(
        &self,
        survey: &Survey,
        cluster: &LiveCluster,
    ) -> Result<bool> {
        let ca = self.store.ca(CaKind::Peer).await?;
        // The leader's CAs count too, because the store may have lost its own.
        let known = [ca.pem(), "\n", &cluster.peer_cas.concat()].concat();
        let peers = || {
            let able = survey.running.iter().map(|node| {
                let peer = Peer::of(node).filter(|peer| peer.chains_to(&known));
                peer.ok_or_else(|| Refusal::TakesNoNewCa(node.seen.address()).into())
            });
            able.collect::<Result<Vec<_>>>()
        };
        let able = peers().and_then(|_all| survey.check_clocks());
        if self.publish_successor(&ca, able).await? {
            return Ok(true);
        }
        let Some(next) = ca.next() else {
            return Ok(false);
        };
        let peers = peers()?;
        let new = next.own.to_pem();
        let which = |is_due: &dyn Fn(&Peer<'_>) -> bool| -> Vec<_> {
            peers.iter().filter(|peer| is_due(peer)).collect()
        };
        let unaware = which(&|peer| !peer.described.cas.contains(&new));
        let outdated = which(&|peer| !peer.certificate.is_issued_by(&next.own));
        let lenient = which(&|peer| peer.described.cas.len() > 1);
        if !unaware.is_empty() {
            for peer in unaware {
                let both = peer.described.cas.concat() + &new;
                self.set_peer_cas(peer, both, "trusts the new peer CA too")
                    .await?;
            }
        } else if !outdated.is_empty() {
            for peer in outdated {
                self.renew_peer(peer, &next).await?;
            }
        } else if !lenient.is_empty() {
            for peer in lenient {
                self.set_peer_cas(peer, new.clone(), "trusts only the new peer CA")
                    .await?;
            }
        } else {
            ca.finish(&next).await?;
            self.changed(
                "replaced the peer CA: earlier copies of its two files are void".to_owned(),
            );
        }
        Ok(true)
    }

    async fn set_peer_cas(&self, peer: &Peer<'_>, cas: String, effect: &str) -> Result {
        self.courier
            .deliver(peer.seen, Delivery::PeerCas(cas))
            .await?;
        self.changed(format!("node {} {effect}", peer.identity.node));
        Ok(())
    }
}
