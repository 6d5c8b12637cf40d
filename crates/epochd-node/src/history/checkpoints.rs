//! Checkpoints: the leader collects a majority's signatures for the history's root. A node signs
//! only a root of its own tree.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::NodeId;
use epoch_proto::raft::peer_history_service_client::PeerHistoryServiceClient;
use epoch_proto::raft::{SignCheckpointRequest, Vouched};
use epoch_proto::v1;
use epochd_consensus::{Member, Traffic};
use epochd_history::{Checkpoint, Edge};
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::shared::Signed;
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(2);
/// The least pause between two rounds of signing, even if callers are waiting for one.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a peer has to apply the entries and sign.
const SIGN_WITHIN: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a caller waits for the witnesses.
const COSIGN_WITHIN: Duration = Duration::from_millis(1_500);
/// Failures are reported only once they last this long. Shorter ones are normal during an election
/// or a restart.
const REPORT_AFTER: Duration = Duration::from_secs(5);
const UNSIGNED: (&str, usize) = ("history_unsigned", 0);

impl Node {
    /// If checkpoints keep failing, returns a text that says why, and what the operator should do.
    pub fn why_unsigned(&self) -> Option<String> {
        let findings = self.consensus.history_findings(self.id);
        let finding = findings.iter().find(|finding| finding.kind == UNSIGNED.0)?;
        Some(format!("{}; {}", finding.problem, finding.action))
    }

    /// Returns a checkpoint that covers at least this leader's current state, or `None` if no
    /// majority signs in time.
    pub async fn current_checkpoint(&self) -> Option<v1::HistoryCheckpointResponse> {
        let checkpoints = &self.history.checkpoints;
        let (size, sequence) = current(self)?;
        checkpoints.wanted.notify_one();
        let mut latest = checkpoints.latest.subscribe();
        let signing =
            latest.wait_for(|signed| signed.size >= size && signed.bundle_sequence >= sequence);
        let signed = timeout(self.consensus.stretch(SIGN_WITHIN), signing)
            .await
            .ok()?
            .ok()?
            .clone();
        let mut witnessed = checkpoints.witnessed.subscribe();
        let cosigning = witnessed.wait_for(|notes| {
            let current = notes
                .values()
                .filter(|cosigned| cosigned.size >= signed.size);
            current.count() == self.history.settings.witnesses.len()
        });
        drop(timeout(COSIGN_WITHIN, cosigning).await);
        Some(v1::HistoryCheckpointResponse {
            checkpoint: signed.note,
            bundle_sequence: signed.bundle_sequence,
            witnessed: witnessed
                .borrow()
                .values()
                .map(|cosigned| cosigned.note.clone())
                .collect(),
        })
    }
}

/// Returns the history's size, and the newest bundle's sequence number.
fn current(node: &Node) -> Option<(u64, u64)> {
    let state = node.state.read();
    Some((
        state.history()?.size(),
        state.bundle()?.bundle().terms().sequence,
    ))
}

/// On the leader, keeps the latest checkpoint current and signed. Never returns.
pub(super) async fn run(node: &Node) {
    let checkpoints = &node.history.checkpoints;
    let mut succeeded = Instant::now();
    loop {
        sleep(PAUSE).await;
        let _ = timeout(INTERVAL, checkpoints.wanted.notified()).await;
        let Signed {
            size,
            bundle_sequence,
            ..
        } = *checkpoints.latest.borrow();
        let is_due = node.serving().is_some()
            && current(node).is_some_and(|current| current != (size, bundle_sequence));
        let failure = match is_due {
            true => collect(node)
                .await
                .map(|signed| checkpoints.latest.send_replace(signed))
                .err(),
            false => None,
        };
        if failure.is_none() {
            succeeded = Instant::now();
        }
        let lasting = failure.filter(|_| succeeded.elapsed() > REPORT_AFTER);
        node.report_history(
UNSIGNED,
            lasting.map(|why| format!("has no current checkpoint: {why}")),
            "start the nodes that are down. A removed node counts towards the majority while its key is \
             in `epochctl key list`: retire that key",
        );
    }
}

async fn collect(node: &Node) -> Result<Signed> {
    let (checkpoint, bundle) = {
        let state = node.state.read();
        let (edge, bundle) = state
            .history()
            .zip(state.bundle())
            .context("it has not begun")?;
        (&checkpoint_of(node, edge), bundle.bundle().clone())
    };
    let mut peers = node.consensus.other_members();
    peers.retain(|peer, _| bundle.nodes().contains(peer));
    let asked = FuturesUnordered::new();
    for (peer, member) in peers {
        asked.push(async move { (peer, ask(node, peer, &member, checkpoint).await) });
    }
    let mut answers = stream::iter([(node.id, sign(node, checkpoint))]).chain(asked);
    let mut lines = Vec::new();
    let mut refusals = Vec::new();
    while lines.len() < bundle.majority() {
        let Some((signer, answer)) = answers.next().await else {
            let count = lines.len();
            let needed = bundle.majority();
            bail!(
                "{count} of the {needed} nodes needed have signed{}",
                refusals.concat()
            );
        };
        let line = answer.and_then(|vouched| {
            let mut keys = bundle.keys_of(signer);
            let line = keys.find_map(|key| checkpoint.signature_line(&key.key, &vouched.signature));
            line.context("its signature is invalid")
        });
        match line {
            Ok(line) => lines.push(line),
            Err(why) => refusals.push(format!("; node {signer}: {why}")),
        }
    }
    Ok(Signed {
        size: checkpoint.size,
        note: format!("{checkpoint}\n{}", lines.concat()),
        bundle_sequence: bundle.terms().sequence,
    })
}

async fn ask(
    node: &Node,
    peer: NodeId,
    member: &Member,
    checkpoint: &Checkpoint,
) -> Result<Vouched> {
    let channel = node
        .consensus
        .channel(peer, &member.addresses.peer, Traffic::Calls)?;
    let request = SignCheckpointRequest {
        envelope: Some(node.consensus.envelope(peer)),
        size: checkpoint.size,
        root: checkpoint.root.0.to_vec().into(),
    };
    let mut client = PeerHistoryServiceClient::new(channel);
    let answer = timeout(node.consensus.stretch(SIGN_WITHIN), client.sign(request)).await;
    match answer.context("it does not answer")? {
        Ok(vouched) => Ok(vouched.into_inner()),
        Err(status) => bail!("{}", status.message()),
    }
}

pub(super) async fn sign_for_peer(node: &Node, size: u64, root: &[u8]) -> Result<Vouched> {
    let until = Instant::now() + node.consensus.stretch(SIGN_WITHIN);
    while node.state.read().history().map(Edge::size) < Some(size) {
        ensure!(Instant::now() < until, "it has not applied these entries");
        sleep(POLL_INTERVAL).await;
    }
    let reading = node
        .history
        .with_store(move |store| store.read(|view| view.edge_at(size)));
    let own = checkpoint_of(node, &reading.await?.context("it lacks these entries")?);
    ensure!(own.root.0 == root, "its tree has another root");
    sign(node, &own)
}

fn checkpoint_of(node: &Node, edge: &Edge) -> Checkpoint {
    Checkpoint {
        origin: node.history.origin.clone(),
        size: edge.size(),
        root: edge.root(),
    }
}

fn sign(node: &Node, checkpoint: &Checkpoint) -> Result<Vouched> {
    let state = node.state.read();
    // During a key rotation, keep using the earlier key for as long as it signs certificates. A
    // witness accepts the new key only once that key has been added to its configuration.
    let key = node.keys.signer(&state).or_else(|| node.keys.voter(&state));
    drop(state);
    let key = key.context("it has no signing key")?;
    Ok(Vouched {
        kid: key.id().to_string(),
        signature: key
            .sign_bytes(checkpoint.to_string().as_bytes())
            .to_vec()
            .into(),
    })
}
