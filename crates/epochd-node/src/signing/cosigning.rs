//! Signs certificates and bundles for peers, but only what this node finds in its own state.
//!
//! If it signed on a peer's word, one faulty node could collect a majority's signatures for a grant
//! that was never made.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use epoch_core::{
    Bundle, Claims, GrantHash, KeyId, KeyOffer, NodeId, Signature, SigningKey, TextKind,
    Thumbprint, error_chain,
};
use epoch_proto::raft::vouch_service_server::VouchService;
use epoch_proto::raft::{
    CertifyByPeerRequest, Envelope, OfferKeyRequest, OfferKeyResponse, SignBundleRequest, Vouched,
};
use epochd_machine::commands::OfferKey;
use epochd_machine::{CERTIFICATE_LIFE_S, Command, Outcome, State};
use tonic::{Request, Response, Status};

use crate::node::Node;

/// How far the requester's clock may differ from this node's, in seconds.
const CLOCKS_APART_S_MAX: u64 = 30;
/// How long a request waits for this node to apply the grant.
const BEHIND_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Serves `VouchService` to peers.
#[derive(Debug, Clone)]
pub struct Cosigner(pub Arc<Node>);

impl Cosigner {
    /// Checks the request's sender, and that this node's state can be trusted. Returns the sender.
    pub(crate) fn open<T>(
        &self,
        request: &Request<T>,
        envelope: &Option<Envelope>,
    ) -> Result<NodeId, Status> {
        let from = self.0.consensus.check_from(request, envelope)?;
        if self.0.consensus.own_loss().is_some() {
            return Err(Status::failed_precondition("this node has lost its state"));
        }
        Ok(from)
    }
}

#[tonic::async_trait]
impl VouchService for Cosigner {
    async fn certify(
        &self,
        request: Request<CertifyByPeerRequest>,
    ) -> Result<Response<Vouched>, Status> {
        let CertifyByPeerRequest { envelope, payload } = request.get_ref();
        self.open(&request, envelope)?;
        let node = &self.0;
        let claims = Claims::from_json(node.bootstrap.cluster_id, payload)
            .map_err(|error| Status::invalid_argument(error_chain(&error)))?;
        if claims.to_json() != *payload {
            return Err(Status::invalid_argument(
                "the payload is not in canonical form",
            ));
        }
        check_times(node, &claims)?;
        let until = tokio::time::Instant::now() + node.consensus.stretch(BEHIND_MAX);
        while node.state.read().index() < claims.position().index {
            if tokio::time::Instant::now() >= until {
                return Err(Status::unavailable(
                    "this node has not applied the grant yet",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let state = node.state.read();
        if !is_granted(&state, &claims) && !is_revoked(node, &claims) {
            let why = "this node's state has no such grant";
            return Err(Status::failed_precondition(why));
        }
        let signer = node.keys.signer(&state).ok_or_else(no_key)?;
        drop(state);
        Ok(sign(&signer, TextKind::Certificate, payload))
    }

    async fn sign_bundle(
        &self,
        request: Request<SignBundleRequest>,
    ) -> Result<Response<Vouched>, Status> {
        let wanted = request.get_ref();
        self.open(&request, &wanted.envelope)?;
        let node = &self.0;
        let state = node.state.read();
        if wanted.issued_at_s != issue_time_s(&state, node.now_ms()) {
            check_clock(node, wanted.issued_at_s)?;
        }
        let next = state
            .due_bundle(wanted.issued_at_s)
            .filter(|next| next.terms().sequence == wanted.sequence)
            .ok_or_else(|| Status::failed_precondition("no such bundle is due here"))?;
        let voter = node.keys.voter(&state).ok_or_else(no_key)?;
        Ok(sign(&voter, TextKind::Bundle, &next.to_json()))
    }

    async fn offer_key(
        &self,
        request: Request<OfferKeyRequest>,
    ) -> Result<Response<OfferKeyResponse>, Status> {
        let OfferKeyRequest { envelope, offer } = request.get_ref();
        let from = self.open(&request, envelope)?;
        let offer = KeyOffer::parse(offer)
            .map_err(|error| Status::invalid_argument(error_chain(&error)))?;
        if offer.node() != from {
            return Err(Status::permission_denied("a node offers its own keys only"));
        }
        if self.0.serving().is_none() {
            return Err(Status::unavailable("this node does not lead any more"));
        }
        let proposed = propose_offer(&self.0, offer).await;
        proposed.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        Ok(Response::new(OfferKeyResponse {}))
    }
}

fn no_key() -> Status {
    Status::unavailable("this node has no key that signs yet")
}

fn sign(key: &SigningKey, kind: TextKind, payload: &str) -> Response<Vouched> {
    Response::new(Vouched {
        kid: key.id().to_string(),
        signature: key.signature(kind, payload).to_vec().into(),
    })
}

/// Returns a peer's signature if it is valid and was made with one of that peer's keys in the
/// current bundle. Checking matters because one bad signature would invalidate the whole signed
/// text.
pub fn verified(
    node: &Node,
    peer: NodeId,
    kind: TextKind,
    payload: &str,
    vouched: &Vouched,
) -> Option<(KeyId, Signature)> {
    let kid: KeyId = vouched.kid.parse().ok()?;
    let signature = Signature::try_from(vouched.signature.as_ref()).ok()?;
    let state = node.state.read();
    let key = state.bundle()?.bundle().find(kid)?;
    let holds = key.node == peer && key.key.has_signed(kind, payload, &signature);
    holds.then_some((kid, signature))
}

/// This node's own signature of the next bundle.
pub(crate) fn own_signature(node: &Node, next: &Bundle) -> Option<(KeyId, Signature)> {
    let voter = node.keys.voter(&node.state.read())?;
    let signature = voter.signature(TextKind::Bundle, &next.to_json());
    Some((voter.id(), signature))
}

/// Checks a certificate's issue and expiry times. The requester chooses them, so accept only what
/// an honest node would send.
fn check_times(node: &Node, claims: &Claims) -> Result<(), Status> {
    let validity = claims.validity();
    check_clock(node, validity.issued_at_s)?;
    let life = validity.expires_at_s.saturating_sub(validity.issued_at_s);

    if life > CERTIFICATE_LIFE_S {
        return Err(Status::invalid_argument(
            "the certificate's lifetime is too long",
        ));
    }
    Ok(())
}

/// Returns the time of issue for the next bundle. A bundle may not be older than its predecessor,
/// which lies in the future if it was signed while the clocks were ahead. The next bundle then gets
/// that same time. Otherwise no key could be retired until real time has caught up.
pub(super) fn issue_time_s(state: &State, now_ms: u64) -> u64 {
    let newest = state.bundle().map(|it| it.bundle().terms().issued_at_s);
    newest.unwrap_or(0).max(now_ms / 1_000)
}

fn check_clock(node: &Node, issued_at_s: u64) -> Result<(), Status> {
    if (node.now_ms() / 1_000).abs_diff(issued_at_s) > CLOCKS_APART_S_MAX {
        return Err(Status::failed_precondition("our clocks differ too much"));
    }
    Ok(())
}

/// Whether the claims name an epoch that a recent revoke has issued, and that nobody holds.
fn is_revoked(node: &Node, claims: &Claims) -> bool {
    let index = claims.position().index;
    claims.grant().is_none()
        && claims.incarnation() == node.bootstrap.incarnation
        && node
            .watches
            .has_revoked(claims.scope(), claims.epoch(), index)
}

/// Whether the claims are those of a current grant. The holder may choose any audience.
fn is_granted(state: &State, claims: &Claims) -> bool {
    let (Some(named), Some(grant)) = (claims.grant(), state.held(claims.scope())) else {
        return false;
    };
    claims.incarnation() == state.incarnation()
        && claims.epoch() == grant.epoch
        && claims.position() == grant.position
        && named.holder == grant.holder
        && named.hash == GrantHash::of(&grant.session, grant.request_id)
        && claims.confirmation() == grant.holder_key.map(Thumbprint::from_bytes)
}

/// Proposes a node's offer of a new signing key. Call it on the leader.
pub(crate) async fn propose_offer(node: &Node, offer: KeyOffer) -> anyhow::Result<()> {
    let command = Command::OfferKey(OfferKey {
        offer: Arc::new(offer),
    });
    match node.proposer.propose(command).await? {
        Outcome::Done { .. } => Ok(()),
        other => bail!("the key offer had the outcome {other:?}"),
    }
}
