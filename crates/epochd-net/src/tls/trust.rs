//! This file describes the peer CAs that a cluster uses, and checks that a new node's CA file fits
//! them.
//!
//! A join token names the CAs by fingerprint only. So it stays short, and it can never make a node
//! trust a CA that the operator did not give.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::PeerName;
use super::verify::{PeerVerifier, would_be_accepted};

/// The length of a CA's fingerprint. It can be short, because fingerprints only detect mistakes;
/// the handshake decides who is admitted.
const FINGERPRINT_BYTES: usize = 12;

/// The peer CAs of a running node, by fingerprint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerTrust {
    /// All CAs that the node trusts. There are several during a rotation.
    pub trusted: BTreeSet<String>,
    /// The CAs that the node's own certificate chains to.
    pub own: BTreeSet<String>,
}

/// Why a node with a given CA file could not take part in a cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaMismatch {
    /// The cluster would refuse the node.
    #[error(
        "the cluster does not trust this CA. Give the one in its nodes' tls/peer-ca.pem; a restore \
         may have made a new one. If this is an intermediate CA, append the certificates above it to \
         its file. If the nodes got it after the token was made, run `epochctl member add` again"
    )]
    Untrusted,
    /// The node would refuse the leader.
    #[error(
        "the cluster trusts this CA, but the leader's certificate is from another one, so the new node \
         would refuse the leader. Append a node's tls/peer-ca.pem to the file"
    )]
    LacksLeaders,
}

/// A new node's certificate that the cluster accepts.
#[derive(Debug)]
pub(super) struct AcceptedChain {
    /// The certificate, and any intermediates that the peers need, as PEM.
    pub(super) pem: String,
    /// How many of the cluster's CAs the node would not trust.
    pub(super) missing_cas: usize,
}

impl PeerTrust {
    /// Computes the fingerprints of the CAs for the node `name`, which presents `chain` and trusts
    /// `cas`.
    pub(super) fn of(
        name: PeerName,
        chain: &[CertificateDer<'_>],
        cas: &[CertificateDer<'_>],
    ) -> Self {
        let own = cas.iter().filter(|ca| chains_to(name, chain, ca));
        Self {
            trusted: cas.iter().filter_map(fingerprint).collect(),
            own: own.filter_map(fingerprint).collect(),
        }
    }

    /// Checks both directions of a handshake with the node `name`, which has `certificate` and trusts
    /// `cas`. Both are PEM.
    pub(super) fn admit(
        &self,
        name: PeerName,
        certificate: &str,
        cas: &str,
    ) -> Result<AcceptedChain, CaMismatch> {
        let cas = from_pem(cas);
        let given: BTreeSet<_> = cas.iter().filter_map(fingerprint).collect();
        let (anchors, intermediates): (Vec<_>, Vec<_>) = cas
            .into_iter()
            .partition(|ca| fingerprint(ca).is_some_and(|print| self.trusted.contains(&print)));
        let alone = from_pem(certificate);
        let with_intermediates = [alone.clone(), intermediates].concat();
        let chain = [alone, with_intermediates]
            .into_iter()
            .find(|chain| anchors.iter().any(|ca| chains_to(name, chain, ca)))
            .ok_or(CaMismatch::Untrusted)?;
        if self.own.is_disjoint(&given) {
            return Err(CaMismatch::LacksLeaders);
        }
        Ok(AcceptedChain {
            pem: chain.iter().map(to_pem).collect(),
            missing_cas: self.trusted.difference(&given).count(),
        })
    }
}

/// A CA's fingerprint. It covers only the CA's name and key, as a verifier does, so it stays the
/// same when the CA's certificate is renewed.
fn fingerprint(ca: &CertificateDer<'_>) -> Option<String> {
    let anchor = webpki::anchor_from_trusted_cert(ca).ok()?;
    let mut hash = Context::new(&SHA256);
    hash.update(&anchor.subject);
    hash.update(&anchor.subject_public_key_info);
    Some(URL_SAFE_NO_PAD.encode(&hash.finish().as_ref()[..FINGERPRINT_BYTES]))
}

pub(super) fn chains_to(
    name: PeerName,
    chain: &[CertificateDer<'_>],
    ca: &CertificateDer<'_>,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone()).is_ok()
        && would_be_accepted(name, chain, &PeerVerifier::new(name.cluster_id, roots)).is_ok()
}

fn from_pem(text: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .map_while(Result::ok)
        .collect()
}

pub(super) fn to_pem(certificate: &CertificateDer<'_>) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new("CERTIFICATE", certificate.to_vec()), config)
}
