//! Maintains the trust bundle: every node looks after its own keys, and the leader collects the
//! signatures for the next bundle.
//!
//! The next bundle follows from the state and its issue time. So each node builds it itself before
//! signing, and never signs one that does not match its own state.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use epoch_core::{Bundle, KeyId, KeyOffer, NodeId, Signature, SignedBundle, TextKind};
use epoch_proto::raft::{OfferKeyRequest, SignBundleRequest};
use epochd_consensus::KeyReport;
use epochd_consensus::clock::ticks;
use epochd_machine::commands::PutBundle;
use epochd_machine::{BUNDLES_MAX, Command, Leadership, Outcome};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::cosigning::{issue_time_s, own_signature, propose_offer, verified};
use super::keys::KeysError;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_millis(300);
/// How long peers have to sign.
const SIGN_WITHIN: Duration = Duration::from_secs(2);

/// Maintains this node's keys and, on the leader, the trust bundle. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let mut tick = ticks(INTERVAL);
    // Failures are retried at every tick, so remember the last one and log it only once.
    let mut logged = None;
    let mut report = KeyReport::default();
    loop {
        tick.tick().await;
        // Report first, because the work below may wait for the disk.
        report.signs = node.keys.signer(&node.state.read()).is_some();
        node.metrics.key_signs.set(u8::from(report.signs));
        node.consensus.set_key_report(report);
        if node.leader().is_err() {
            continue;
        }
        let offer = update_own_keys(&node);
        report.is_unwritable = offer.as_ref().is_err_and(anyhow::Error::is::<KeysError>);
        let offered = match offer {
            Ok(Some(offer)) => offer_key(&node, offer).await,
            other => other.map(drop),
        };
        // A leader renews the bundle even if the work on its own keys has failed. Otherwise retired
        // keys would stay trusted.
        let maintained = maintain_bundle(&node).await;
        let why = offered
            .and(maintained)
            .err()
            .map(|error| format!("{error:#}"));
        if let Some(why) = why.as_ref().filter(|why| logged.as_ref() != Some(*why)) {
            tracing::warn!(node = node.id, "trust: {why}");
        }
        logged = why;
    }
}

/// Erases the keys that no longer sign. Returns an offer of a new key if the node needs one.
fn update_own_keys(node: &Node) -> Result<Option<KeyOffer>> {
    node.keys.erase_spent(&node.state.read())?;
    wanted_offer(node)
}

/// Renews the bundle on the leader. Also fails if the bundle needs an operator.
async fn maintain_bundle(node: &Arc<Node>) -> Result<()> {
    if let Some(leadership) = node.serving() {
        renew_bundle(node, leadership).await?;
        let now_ms = node.known_ms();
        let next_key_ms = node.state.read().next_key_ms();
        if next_key_ms.is_some_and(|at| Some(at) <= now_ms) {
            // Commit an empty batch: a new key starts to sign at a replicated time, and only
            // batches advance that time.
            let _applied = node.commit(leadership, Vec::new()).await?;
        }
    }
    // Only a voter's unendorsed key needs the root key. A new node's key is endorsed when the node
    // is promoted.
    let is_voter = node.consensus.view_now().voters.contains(node.id);
    let state = node.state.read();
    let unendorsed = state
        .offered(node.id)
        .filter(|_| is_voter && state.has_lost_keys(node.id));
    let is_nearly_full = state.bundles_after(0).count() > BUNDLES_MAX / 4 * 3;
    match unendorsed {
        None if is_nearly_full => bail!(
            "the chain of trust bundles is nearly full: have the root key sign the next one (epochctl \
             key sign) before it has {BUNDLES_MAX}, after which none can follow"
        ),
        Some(kid) if node.keys.voter(&state).is_some() => bail!(
            "this node has its keys again, and still offers {kid}: withdraw that offer (epochctl key \
             retire {kid})"
        ),
        Some(kid) => bail!(
            "this node has no signing key in the trust bundle: the one that it offers, {kid}, counts \
             once the root key has signed a bundle with it (epochctl key list, key sign --add)"
        ),
        None => Ok(()),
    }
}

/// Returns the key that this node should offer, if a rotation was requested or it has lost its
/// keys.
fn wanted_offer(node: &Node) -> Result<Option<KeyOffer>> {
    let state = node.state.read();
    let Some(bundle) = state.bundle() else {
        return Ok(None);
    };
    let offered = state.offered(node.id);
    let voter = node.keys.voter(&state);
    let is_wanted = state.is_rotation_wanted(node.id) || voter.is_none();
    let pending = node.keys.pending(&state);
    if !is_wanted
        || pending
            .as_ref()
            .is_some_and(|key| offered == Some(key.id()))
    {
        return Ok(None);
    }
    let pending = match pending {
        Some(pending) => pending,
        None => node.keys.make()?,
    };
    let terms = bundle.bundle().terms();
    let offer = pending.offer(terms.cluster, terms.incarnation, node.id, voter.as_deref());
    Ok(Some(offer?))
}

/// Proposes the offer, through the leader if necessary.
async fn offer_key(node: &Node, offer: KeyOffer) -> Result<()> {
    if node.serving().is_some() {
        return propose_offer(node, offer).await;
    }
    let leader = node.consensus.leader();
    let Some((leader, addresses)) = leader.filter(|(leader, _)| *leader != node.id) else {
        return Ok(());
    };
    let mut client = node.cosigner(leader, &addresses.peer)?;
    let request = OfferKeyRequest {
        envelope: Some(node.consensus.envelope(leader)),
        offer: offer.to_text().to_owned(),
    };
    match tokio::time::timeout(
        node.consensus.stretch(SIGN_WITHIN),
        client.offer_key(request),
    )
    .await
    {
        Ok(Ok(_taken)) => Ok(()),
        Ok(Err(status)) => bail!("the leader refused the key offer: {}", status.message()),
        Err(_elapsed) => bail!("the leader has not answered the key offer"),
    }
}

/// If the next bundle is due, collects a majority's signatures for it and proposes it.
async fn renew_bundle(node: &Arc<Node>, leadership: Leadership) -> Result<()> {
    let Some(now_ms) = node.known_ms() else {
        return Ok(());
    };
    let (next, needed, nodes) = {
        let state = node.state.read();
        let issued_at_s = issue_time_s(&state, now_ms);
        let Some((next, current)) = state.due_bundle(issued_at_s).zip(state.bundle()) else {
            return Ok(());
        };
        (next, current.bundle().majority(), current.bundle().nodes())
    };
    let mut signatures: Vec<(KeyId, Signature)> = Vec::new();
    signatures.extend(own_signature(node, &next));
    let mut peers = node.consensus.other_members();
    peers.retain(|peer, _| nodes.contains(peer));
    let mut asked: FuturesUnordered<_> = peers
        .iter()
        .map(|(peer, member)| ask_for_signature(node, *peer, &member.addresses.peer, &next))
        .map(|signature| tokio::time::timeout(node.consensus.stretch(SIGN_WITHIN), signature))
        .collect();
    while signatures.len() < needed
        && let Some(signature) = asked.next().await
    {
        signatures.extend(signature.ok().flatten());
    }
    drop(asked);
    let sequence = next.terms().sequence;
    let count = signatures.len();
    if count < needed {
        bail!("bundle {sequence} has {count} of the {needed} signatures it needs");
    }
    if node.serving() != Some(leadership) {
        return Ok(());
    }
    let bundle = SignedBundle::from_parts(next.to_json(), signatures)?;
    let put = Command::PutBundle(PutBundle {
        by: None,
        bundle: Arc::new(bundle),
    });
    match node.proposer.propose(put).await? {
        Outcome::Done { .. } => tracing::info!(node = node.id, sequence, "trust bundle renewed"),
        other => bail!("bundle {sequence} had the outcome {other:?}"),
    }
    Ok(())
}

/// Asks a peer to sign the next bundle, and verifies the signature.
async fn ask_for_signature(
    node: &Node,
    peer: NodeId,
    address: &str,
    next: &Bundle,
) -> Option<(KeyId, Signature)> {
    let request = SignBundleRequest {
        envelope: Some(node.consensus.envelope(peer)),
        sequence: next.terms().sequence,
        issued_at_s: next.terms().issued_at_s,
    };
    match node
        .cosigner(peer, address)
        .ok()?
        .sign_bundle(request)
        .await
    {
        Ok(vouched) => {
            let payload = next.to_json();
            verified(node, peer, TextKind::Bundle, &payload, vouched.get_ref())
        }
        Err(status) => {
            tracing::debug!(peer, "no signature: {}", status.message());
            None
        }
    }
}
