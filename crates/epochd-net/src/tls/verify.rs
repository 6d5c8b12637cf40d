//! This module decides which certificates are accepted. rustls checks the chain to the CA; this
//! module checks the names.

use std::io;
use std::path::Path;
use std::sync::Arc;

use epoch_core::{ClusterId, NodeId};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    PeerIncompatible, RootCertStore, SignatureScheme,
};

use super::name::{PeerName, PeerNameError, looks_like_peer, uris};
use super::{TlsError, provider};

fn refused(why: PeerNameError) -> Error {
    CertificateError::Other(OtherError(Arc::new(why))).into()
}

/// Describes the TLS error among the causes of `failure`, if there is one.
pub(crate) fn refusal(failure: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut cause = Some(failure);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref() {
            return Some(describe(error));
        }
        // Use `get_ref` for an I/O error, because its `source` skips the error that it wraps.
        cause = match error.downcast_ref::<io::Error>() {
            Some(error) => error.get_ref().map(|inner| inner as _),
            None => error.source(),
        };
    }
    None
}

/// Describes a TLS error in words. rustls would print this module's own errors in their `Debug`
/// form.
pub(super) fn describe(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(why))) => {
            format!("the certificate is refused: {why}")
        }
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOfferedOrEnabled,
        ) => "the caller does not offer TLS 1.3: enable it there (nginx: grpc_ssl_protocols and \
              proxy_ssl_protocols)"
            .to_owned(),
        error => error.to_string(),
    }
}

/// Returns the server name that tells the verifier which node was dialled. It is never resolved or
/// sent.
pub(super) fn dial_name(node: NodeId) -> String {
    format!("node-{node}")
}

/// The inverse of [`dial_name`].
fn node_of(dialled: &ServerName<'_>) -> Option<NodeId> {
    let ServerName::DnsName(name) = dialled else {
        return None;
    };
    name.as_ref().strip_prefix("node-")?.parse().ok()
}

/// Returns the node of this cluster that a certificate names.
fn node_of_cluster(
    cluster_id: ClusterId,
    certificate: &CertificateDer<'_>,
) -> Result<NodeId, Error> {
    let name = PeerName::of(certificate).map_err(refused)?;
    if name.cluster_id == cluster_id {
        Ok(name.node)
    } else {
        Err(refused(PeerNameError::Cluster(name.node)))
    }
}

/// Verifies the certificate of a connection's caller.
#[derive(Debug)]
pub(super) struct CallerVerifier {
    chain: Arc<dyn ClientCertVerifier>,
    peers_of: Option<ClusterId>,
}

impl CallerVerifier {
    /// Creates a verifier. With `peers_of`, it is for the peer listener, and requires a certificate
    /// of a node of that cluster. Without `peers_of`, it is for the client listener: a certificate
    /// is optional, and must not be a node's, even if one CA signs both kinds.
    pub(super) fn new(
        ca: &Path,
        roots: RootCertStore,
        peers_of: Option<ClusterId>,
    ) -> Result<Self, TlsError> {
        let roots = Arc::new(roots);
        let mut chain = WebPkiClientVerifier::builder_with_provider(roots, provider());
        if peers_of.is_none() {
            chain = chain.allow_unauthenticated();
        }
        let chain = chain
            .build()
            .map_err(|source| TlsError::Verifier(ca.into(), source))?;
        Ok(Self { chain, peers_of })
    }
}

impl ClientCertVerifier for CallerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify_chain = || {
            self.chain
                .verify_client_cert(end_entity, intermediates, now)
        };
        if let Some(cluster_id) = self.peers_of {
            let verified = verify_chain()?;
            return node_of_cluster(cluster_id, end_entity).map(|_node| verified);
        }
        let uris = uris(end_entity).map_err(refused)?;
        if uris.iter().any(|uri| looks_like_peer(uri)) {
            return Err(refused(PeerNameError::Peer));
        }
        verify_chain()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Verifies that a peer's certificate is that of the node that was dialled.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    cluster_id: ClusterId,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PeerVerifier {
    pub(super) fn new(cluster_id: ClusterId, roots: RootCertStore) -> Self {
        Self {
            cluster_id,
            roots,
            algorithms: provider().signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        let found = node_of_cluster(self.cluster_id, end_entity)?;
        let Some(wanted) = node_of(server_name) else {
            return Err(CertificateError::NotValidForName.into());
        };
        if found == wanted {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(refused(PeerNameError::Node { found, wanted }))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies this node's certificate as its peers will, so that the error appears here, with the
/// file's name.
pub(super) fn would_be_accepted(
    name: PeerName,
    chain: &[CertificateDer<'_>],
    others: &PeerVerifier,
) -> Result<(), Error> {
    let (end_entity, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let wanted = ServerName::try_from(dial_name(name.node))
        .map_err(|_not_a_name| CertificateError::NotValidForName)?;
    others
        .verify_server_cert(end_entity, intermediates, &wanted, &[], UnixTime::now())
        .map(|_verified| ())
}
