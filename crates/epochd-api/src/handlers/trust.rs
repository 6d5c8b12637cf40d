//! Trust bundles, proofs of a quorum, the nodes' signing keys, and statements by the root key.

use std::sync::Arc;

use epoch_core::{KeyId, KeySet, NodeId, Pin, Reason, SignedBundle, Statement, error_chain};
use epoch_proto::{duration, v1};
use epochd_machine::commands::{PutBundle, PutStatement, RetireKey, RotateKeys};
use epochd_machine::{KeyStatus, Outcome, State};
use tokio::sync::Semaphore;

use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result, unexpected};
use crate::fields::parse::InField as _;
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

/// The most bundles in one reply.
const BUNDLES_MAX: usize = 32;
const CHALLENGE_BYTES_MAX: usize = 64;
/// Limits the proofs of a quorum that are under way. Anyone may ask for one, and each is a call to
/// the leader.
static PROVING: Semaphore = Semaphore::const_new(16);

impl Api {
    /// Returns the trust bundles after sequence number `request.after`. Any node answers, without a
    /// credential, because bundles are signed.
    pub(crate) async fn bundle(&self, request: v1::BundleRequest) -> Result<v1::BundleResponse> {
        self.admit(rpcs::BUNDLE, AccessTarget::Nothing)?;
        if let Some(connection) = &self.connection
            && !self.large_reply.reserve_public(connection)
        {
            return Err(ApiError::unread_replies());
        }
        let state = self.node.state.read();
        let current = state.bundle().ok_or_else(no_bundle)?;
        let chain = state.bundles_after(request.after).take(BUNDLES_MAX);
        Ok(v1::BundleResponse {
            bundles: chain.map(SignedBundle::to_text).collect(),
            statements: state.statements().map(str::to_owned).collect(),
            sequence: current.bundle().terms().sequence,
        })
    }

    /// Signs a verifier's challenge once a quorum has confirmed this node's state. A node that a
    /// restore left behind gets no such confirmation.
    pub(crate) async fn prove_quorum(
        &self,
        request: v1::ProveQuorumRequest,
    ) -> Result<v1::ProveQuorumResponse> {
        self.admit(rpcs::PROVE_QUORUM, AccessTarget::Nothing)?;
        if !(1..=CHALLENGE_BYTES_MAX).contains(&request.challenge.len()) {
            let why = format!("it must be a random text of 1 to {CHALLENGE_BYTES_MAX} bytes");
            return Err(ApiError::field("challenge", why));
        }
        let Ok(_permit) = PROVING.try_acquire() else {
            let why = "too many proofs of a quorum are under way";
            return Err(ApiError::new(Reason::Overloaded, why));
        };
        self.catch_up().await?;
        let state = self.node.state.read();
        let bundle = state.bundle().ok_or_else(no_bundle)?.bundle().clone();
        let Some(signer) = self.node.keys.signer(&state) else {
            let why = "this node has no key that signs yet";
            return Err(ApiError::new(Reason::NoLeader, why));
        };
        drop(state);
        let proof = signer.prove_quorum(&bundle, &request.challenge);
        Ok(v1::ProveQuorumResponse { proof })
    }

    /// Lists the nodes' signing keys. Any node answers; with `request.current`, it catches up with
    /// the leader first.
    pub(crate) async fn keys(&self, request: v1::KeysRequest) -> Result<v1::KeysResponse> {
        self.admit_current(rpcs::KEYS, AccessTarget::Nothing, !request.current)
            .await?;
        let state = self.node.state.read();
        let current = state.bundle().ok_or_else(no_bundle)?;
        let keys = self
            .node
            .mark_lost_keys(&state.signing_keys())
            .into_iter()
            .map(|key| v1::NodeSigningKey {
                node: key.node,
                kid: key.key.id().to_string(),
                x: key.key.to_base64url(),
                state: key_state(key.status).to_owned(),
                since_s: key.since_s,
            });
        let terms = current.bundle().terms();
        Ok(v1::KeysResponse {
            keys: keys.collect(),
            sequence: terms.sequence,
            expires_s: terms.expires_at_s,
            max_age: Some(duration::from_ms(terms.max_age_s.saturating_mul(1000))),
        })
    }

    /// Asks one node, or all nodes if `request.node` is 0, to make a new signing key.
    pub(crate) async fn rotate(&self, request: v1::RotateRequest) -> Result<v1::RotateResponse> {
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::ROTATE, AccessTarget::Nothing)?;
        let node = (request.node != 0).then_some(request.node);
        match self.propose(RotateKeys { by, node }).await? {
            Outcome::RotationWanted { nodes } => Ok(v1::RotateResponse { nodes }),
            other => Err(unexpected(&other)),
        }
    }

    /// Retires a signing key. Refuses if that would leave no node able to sign certificates.
    pub(crate) async fn retire(&self, request: v1::RetireRequest) -> Result<v1::RetireResponse> {
        let kid = request.kid.parse().in_field("kid")?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::RETIRE, AccessTarget::Nothing)?;
        // Run exclusively: two concurrent retirements or removals could each rely on the key that
        // the other one removes.
        self.exclusively(rpcs::RETIRE, async move |api, _view| {
            api.retire_key(RetireKey { by, kid }).await
        })
        .await
    }

    async fn retire_key(&self, command: RetireKey) -> Result<v1::RetireResponse> {
        if self
            .node
            .would_leave_only_lost_keys(|key| key.key.id() == command.kid)
        {
            return Err(ApiError::invalid(
                "without this key no node could sign certificates now: wait until a new key is \
                 signing (epochctl key list)",
            ));
        }
        let retired = self.operate(command).await?;
        Ok(v1::RetireResponse { retired })
    }

    /// Installs a trust bundle that the root key has signed, or a new root key that replaces it.
    pub(crate) async fn put_bundle(
        &self,
        request: v1::PutBundleRequest,
    ) -> Result<v1::PutBundleResponse> {
        let bundle = SignedBundle::parse(&request.bundle)
            .map_err(|error| ApiError::field("bundle", error_chain(&error)))?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::PUT_BUNDLE, AccessTarget::Nothing)?;
        if !bundle.names_signer(bundle.bundle().terms().root.id()) {
            let why =
                "it must be signed by the root key; the nodes make all other bundles themselves";
            return Err(ApiError::field("bundle", why));
        }
        let sequence = bundle.bundle().terms().sequence;
        epochd_consensus::plant!(OldRootKept => if bundle.bundle().terms().pin() != self.pin()? {
            return Ok(v1::PutBundleResponse { sequence });
        });
        let now_s = self.node.now_ms() / 1_000;
        check_root_bundle(&self.node.state.read(), &bundle, now_s).in_field("bundle")?;
        let bundle = Arc::new(bundle);
        self.operate(PutBundle { by, bundle }).await?;
        Ok(v1::PutBundleResponse { sequence })
    }

    /// Stores a statement, after verifying that the root key signed it for this cluster.
    pub(crate) async fn put_statement(
        &self,
        request: v1::PutStatementRequest,
    ) -> Result<v1::PutStatementResponse> {
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::PUT_STATEMENT, AccessTarget::Nothing)?;
        Statement::verify(&request.statement, &self.pin()?, self.node.now_ms())
            .map_err(|error| ApiError::field("statement", error_chain(&error)))?;
        let text = request.statement.into();
        self.operate(PutStatement { by, text }).await?;
        Ok(v1::PutStatementResponse {})
    }

    fn pin(&self) -> Result<Pin> {
        let state = self.node.state.read();
        Ok(state.bundle().ok_or_else(no_bundle)?.bundle().terms().pin())
    }

    /// Returns the public keys of the newest bundle.
    pub(crate) fn jwks(&self) -> serde_json::Value {
        let state = self.node.state.read();
        let keys = state.bundle().map(|current| current.bundle().keys());
        let keys = keys.unwrap_or_default().iter().map(|key| key.key.clone());
        keys.collect::<KeySet>().to_jwks()
    }

    /// Returns how long a cache may keep the public keys. That is half their maximum age, so that a
    /// resource behind a cache still gets a new key in time.
    pub(crate) fn key_cache_age_s(&self) -> u64 {
        let state = self.node.state.read();
        state
            .bundle()
            .map_or(0, |current| current.bundle().terms().max_age_s / 2)
    }
}

/// How far the clock of the machine that has the root key may be ahead, in seconds.
const AHEAD_S_MAX: u64 = 60;

/// Why a bundle that the root key signed is refused.
#[derive(Debug, thiserror::Error)]
enum RootBundleError {
    #[error(
        "it is bundle {sequence}, and the newest is {newest}: fetch the chain (epochctl key \
         bundle) and sign the one that follows it"
    )]
    NotNext { sequence: u64, newest: u64 },
    #[error(
        "it was signed {ahead_s} s from now, and no bundle could follow it until then: correct \
         the clock of the machine that has the root key, and sign it again"
    )]
    FromTheFuture { ahead_s: u64 },
    #[error("none of its keys signs soon: there would be no certificates")]
    NoSigner,
    #[error(
        "it has the key {kid} for node {node}, which that node neither has nor offers: \
         epochctl key list shows what nodes offer"
    )]
    UnknownKey { kid: KeyId, node: NodeId },
}

/// Catches three mistakes of an operator that the state machine would accept. The first is an old
/// bundle. The second is a bundle dated in the future: no other bundle could follow it before that
/// date. The third is a key that no node has: later bundles would lack that key's signature.
fn check_root_bundle(
    state: &State,
    signed: &SignedBundle,
    now_s: u64,
) -> std::result::Result<(), RootBundleError> {
    let Some(current) = state.bundle() else {
        return Ok(());
    };
    // The bundle is already in the chain, so this call is a retry.
    if state.bundles_after(0).any(|known| known == signed) {
        return Ok(());
    }
    let bundle = signed.bundle();
    let current = current.bundle();
    let sequence = bundle.terms().sequence;
    let newest = current.terms().sequence;
    if sequence != newest.saturating_add(1) {
        return Err(RootBundleError::NotNext { sequence, newest });
    }
    // If wrong clocks dated the newest bundle in the future, its successor cannot be dated earlier.
    let now_s = now_s.max(current.terms().issued_at_s);
    let ahead_s = bundle.terms().issued_at_s.saturating_sub(now_s);
    if ahead_s > AHEAD_S_MAX {
        return Err(RootBundleError::FromTheFuture { ahead_s });
    }
    let soon_s = now_s.saturating_add(current.terms().max_age_s + AHEAD_S_MAX);
    if !bundle.keys().iter().any(|key| key.since_s <= soon_s) {
        return Err(RootBundleError::NoSigner);
    }
    for key in bundle.keys() {
        let kid = key.key.id();
        let node = key.node;
        let is_known = current.find(kid).is_some_and(|known| known.node == node);
        if !is_known && state.offered(node) != Some(kid) {
            return Err(RootBundleError::UnknownKey { kid, node });
        }
    }
    Ok(())
}

fn no_bundle() -> ApiError {
    ApiError::new(Reason::NoLeader, "this node has no trust bundle yet")
}

fn key_state(status: KeyStatus) -> &'static str {
    match status {
        KeyStatus::Offered => "offered",
        KeyStatus::Unendorsed => "unendorsed",
        KeyStatus::Aging => "aging",
        KeyStatus::Signing => "signing",
        KeyStatus::Verifying => "verifying",
        KeyStatus::Retiring => "retiring",
    }
}
