//! Signs a grant's certificate after the grant is applied. Normally the leader signs. Peers sign if the
//! leader's key is too new, or if the caller wants several signatures.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::{
    Claims, Fence, GrantHash, KeyId, NodeId, Position, Reason, Scope, Signature, SigningKey,
    TextKind, Thumbprint, Validity, compose,
};
use epoch_proto::raft::CertifyByPeerRequest;
use epochd_consensus::plant;
use epochd_machine::{CERTIFICATE_LIFE_S, IssuedGrant};
use epochd_node::{Node, verified};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::context::Api;
use crate::error::{ApiError, Result};

/// How long the leader waits for a peer's signature.
const SIGN_WITHIN: Duration = Duration::from_secs(3);

impl Api {
    /// Parses the number of nodes that are to sign a certificate; 0 means 1.
    pub(crate) fn signer_count(&self, wanted: u32) -> Result<usize> {
        if wanted <= 1 {
            return Ok(1);
        }
        let state = self.node.state.read();
        let nodes = state
            .bundle()
            .map_or(1, |current| current.bundle().nodes().len());
        let count = usize::try_from(wanted).ok();
        count.filter(|count| *count <= nodes).ok_or_else(|| {
            let why = format!("it is {wanted}; {nodes} nodes have signing keys");
            ApiError::field("signatures", why)
        })
    }
}

/// Returns the certificate of a current grant, signed by `signatures` nodes.
pub(crate) async fn grant(
    node: &Node,
    grant: &IssuedGrant,
    audience: &[String],
    signatures: usize,
) -> Result<String> {
    let holder = epoch_core::Grant {
        holder: grant.holder.clone(),
        hash: GrantHash::of(&grant.session, grant.request_id),
    };
    let position = grant.position;
    let fence = Fence {
        incarnation: plant!(FenceWithoutIncarnation, node.bootstrap.incarnation => epoch_core::Incarnation(uuid::Uuid::max())),
        epoch: grant.epoch,
        position: plant!(WrongPosition, position => Position { index: node.state.read().index(), ..position }),
        grant: Some(holder),
    };
    let mut claims = claims(node, &grant.scope, fence)?
        .with_audiences(audience.to_vec())
        .map_err(internal)?;
    if let Some(key) = grant.holder_key {
        claims = claims.with_confirmation(Thumbprint::from_bytes(key));
    }
    sign(node, &claims, signatures).await
}

/// Signs a certificate for an epoch that has no holder. Such a certificate can only raise a fence.
pub(crate) async fn holderless(
    node: &Node,
    scope: &Scope,
    epoch: epoch_core::Epoch,
    position: Position,
    signatures: usize,
) -> Result<String> {
    let fence = Fence {
        incarnation: node.bootstrap.incarnation,
        epoch,
        position,
        grant: None,
    };
    sign(node, &claims(node, scope, fence)?, signatures).await
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(Reason::Internal, error)
}

/// Builds a certificate's claims. Fails if the node does not know the time: with a wrong clock, the
/// certificate would be valid too early or for too long.
fn claims(node: &Node, scope: &Scope, fence: Fence) -> Result<Claims> {
    let known_ms = node.known_ms().ok_or_else(|| {
        let why = "this node does not know the time, so it cannot sign; the grant itself is made";
        ApiError::new(Reason::ClockUntrusted, why)
    })?;
    let issued_at_s = known_ms / 1_000;
    // Build the UUID by hand, because `Uuid::now_v7` would make a system call for its random bits.
    let id = uuid::Builder::from_unix_timestamp_millis(known_ms, &rand::random());
    let validity = Validity {
        issued_at_s,
        expires_at_s: issued_at_s.saturating_add(CERTIFICATE_LIFE_S),
        jti: id.into_uuid().into(),
    };
    Claims::new(node.bootstrap.cluster_id, scope.clone(), fence, validity).map_err(internal)
}

/// Signs with this node's key, if that key may sign yet, and adds peers' signatures until there are
/// `wanted` in all.
async fn sign(node: &Node, claims: &Claims, wanted: usize) -> Result<String> {
    node.metrics.certificates.increment(1);
    let signer = node.keys.signer(&node.state.read());
    if wanted == 1
        && let Some(signer) = &signer
    {
        return signer.sign(claims).map_err(internal);
    }
    Box::pin(sign_with_peers(node, signer, claims, wanted)).await
}

/// Asks all peers at once, and returns as soon as the certificate has `wanted` signatures.
async fn sign_with_peers(
    node: &Node,
    signer: Option<Arc<SigningKey>>,
    claims: &Claims,
    wanted: usize,
) -> Result<String> {
    // A peer signs only grants that it has applied, so send it the commit index at once.
    node.consensus.announce_commit();
    let payload = claims.to_json();
    let own = signer.map(|key| (key.id(), key.signature(TextKind::Certificate, &payload)));
    let mut parts: Vec<_> = own.into_iter().collect();
    let members = node.consensus.view_now().members.into_iter();
    let mut cosigning: FuturesUnordered<_> = members
        .filter(|(peer, _)| *peer != node.id)
        .map(|(peer, member)| cosign(node, peer, member.addresses.peer, &payload))
        .collect();
    while parts.len() < wanted
        && let Some(part) = cosigning.next().await
    {
        parts.extend(part);
    }
    if parts.len() < wanted {
        let signed = parts.len();
        let why =
            format!("{signed} of {wanted} nodes signed the certificate; the grant itself is made");
        return Err(ApiError::new(Reason::NoQuorum, why));
    }
    compose(TextKind::Certificate, &payload, &parts).map_err(internal)
}

/// Asks a peer to sign the payload. Returns its signature if that verifies.
async fn cosign(
    node: &Node,
    peer: NodeId,
    address: String,
    payload: &str,
) -> Option<(KeyId, Signature)> {
    let request = CertifyByPeerRequest {
        envelope: Some(node.consensus.envelope(peer)),
        payload: payload.to_owned(),
    };
    let mut client = node.cosigner(peer, &address).ok()?;
    let reply = tokio::time::timeout(node.consensus.stretch(SIGN_WITHIN), client.certify(request))
        .await
        .ok()?;
    let reply =
        reply.inspect_err(|status| tracing::debug!(peer, "no signature: {}", status.message()));
    verified(
        node,
        peer,
        TextKind::Certificate,
        payload,
        reply.ok()?.get_ref(),
    )
}
