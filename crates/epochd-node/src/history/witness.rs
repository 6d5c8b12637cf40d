//! Submits the leader's checkpoints to a witness (c2sp.org/tlog-witness). Auditors verify the
//! cosignatures, so a node needs no witness's key.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use reqwest::{Client, StatusCode, Url, redirect};
use tokio::time::timeout;

use super::shared::Signed;
use crate::node::Node;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A failure is reported only once this many have happened in a row. A single failure may be just a
/// race with another leader's checkpoint.
const REPORT_AFTER_FAILURES: u32 = 3;
/// The size limit of a witness's answer. It has room for several post-quantum cosignatures.
const ANSWER_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, thiserror::Error)]
#[error(
    "it has cosigned a log that this one does not continue, so the cluster's disks were rolled back \
     or a node's key was stolen"
)]
struct Forked;

struct Witness<'a> {
    node: &'a Node,
    url: &'a Url,
    client: Option<Client>,
    /// The tree size that the witness last cosigned, as far as this node knows.
    size: u64,
}

/// Submits each new checkpoint to one witness, and reports lasting failures. Never returns.
pub(super) async fn run(node: &Node, number: usize, url: &Url) {
    let checkpoints = &node.history.checkpoints;
    let mut witness = Witness {
        node,
        url,
        client: None,
        size: 0,
    };
    let mut latest = checkpoints.latest.subscribe();
    let mut done = String::new();
    let mut failures = 0_u32;
    let mut is_fork_recorded = false;
    loop {
        let _ = timeout(RETRY_AFTER, latest.changed()).await;
        let mut signed = latest.borrow_and_update().clone();
        let mut failure = None;
        if node.serving().is_some() && signed.note != done {
            match witness.cosign(&signed).await {
                Ok(lines) => {
                    is_fork_recorded = false;
                    done.clone_from(&signed.note);
                    signed.note += &lines;
                    checkpoints
                        .witnessed
                        .send_modify(|all| drop(all.insert(number, signed)));
                }
                Err(error) => failure = Some(error),
            }
        }
        failures = failure.as_ref().map_or(0, |_| failures.saturating_add(1));
        // Name only the host: every tenant sees findings, and the rest of the URL may contain a
        // password.
        let host = url.origin().ascii_serialization();
        let lasting = failure.filter(|_| failures >= REPORT_AFTER_FAILURES);
        let is_forked = lasting.as_ref().is_some_and(anyhow::Error::is::<Forked>);
        // Confirm the leadership before recording a fork. A deposed leader may disagree with the
        // witness only because it lacks its successor's entries.
        if is_forked && !is_fork_recorded && node.reads.confirm().await.is_ok() {
            // A witness does not say where the logs diverge, so mark the whole history as
            // unreliable.
            node.record_lost_history(0).await;
            is_fork_recorded = true;
        }
        node.report_history(
            ("history_witness", number),
            lasting.map(|why| format!("is not cosigned by the witness {host}: {why:#}")),
            "grants go on; `epochctl history keys` prints the origin and keys that a witness needs. \
             After a fork, or without a proof, export an archive, and reset the log at the witness",
        );
    }
}

impl Witness<'_> {
    /// Asks the witness to cosign a checkpoint, and returns the witness's signature lines.
    async fn cosign(&mut self, signed: &Signed) -> Result<String> {
        let (mut status, mut answer) = self.submit(signed).await?;
        if status == StatusCode::CONFLICT {
            self.size = answer.trim().parse().context("its 409 names no size")?;
            (status, answer) = self.submit(signed).await?;
        }
        match status {
            StatusCode::OK => {}
            StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => bail!(Forked),
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => {
                bail!("it does not know this log's origin or keys ({status})")
            }
            _ => bail!("it answers {status}"),
        }
        let is_signature = |line: &str| line.starts_with("— ") && !line.contains(char::is_control);
        ensure!(
            answer.ends_with('\n') && answer.split_terminator('\n').all(is_signature),
            "its answer is not a cosignature"
        );
        self.size = signed.size;
        Ok(answer)
    }

    /// Sends one request to the witness. It resets the remembered size, so that the next try after
    /// a failure learns the size from the witness again.
    async fn submit(&mut self, signed: &Signed) -> Result<(StatusCode, String)> {
        let old = std::mem::take(&mut self.size);
        let size = signed.size;
        let logged = self
            .node
            .state
            .read()
            .history()
            .map_or(0, |edge| edge.size());
        ensure!(old <= logged, Forked);
        ensure!(
            old <= size,
            "it has cosigned a later checkpoint than this node's last"
        );
        let history = &self.node.history;
        let proof = history.with_store(move |store| store.read(|view| view.consistency(old, size)));
        let proof = proof.await?.with_context(|| {
            format!("it is at entry {old}, and this node lacks the entries for a proof from there")
        })?;
        let proof: String = proof.iter().map(|hash| format!("{hash}\n")).collect();
        let request = self.client().await?.post(self.url.clone());
        let sending = request
            .body(format!("old {old}\n{proof}\n{}", signed.note))
            .send();
        let mut response = sending.await.map_err(reqwest::Error::without_url)?;
        let mut answer = Vec::new();
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(reqwest::Error::without_url)?
        {
            answer.extend(chunk);
            ensure!(answer.len() <= ANSWER_BYTES_MAX, "its answer is too long");
        }
        Ok((
            response.status(),
            String::from_utf8_lossy(&answer).into_owned(),
        ))
    }

    async fn client(&mut self) -> Result<Client> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let mut builder = Client::builder()
            .timeout(ANSWER_WITHIN)
            .redirect(redirect::Policy::none());
        if self.url.scheme() == "http" {
            // Plain HTTP needs no CAs. Do not load the system's CAs, because building the client
            // would then fail on a system that has none.
            builder = builder.tls_certs_only([]);
        }
        // Building the client blocks, because it reads the system's CAs.
        let client = tokio::task::spawn_blocking(|| builder.build()).await??;
        Ok(self.client.insert(client).clone())
    }
}
