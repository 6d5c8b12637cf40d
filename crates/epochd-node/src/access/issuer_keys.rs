//! Decides when the leader fetches a JWT issuer's keys: at intervals, and sooner if a token arrives
//! that no known key verifies. A failed fetch changes nothing.

use std::sync::Arc;
use std::time::Duration;

use crate::login::{LoginRefusal, fetch};
use epochd_consensus::clock::ticks;
use epochd_machine::commands::PutIssuerKeys;
use epochd_machine::{IssuerKeys, TokenIssuer};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::key_fetches::{FetchReport, FetchState, REFRESH_INTERVAL};
use crate::node::Node;

/// The least time between two fetches that are caused by unauthenticated callers or by failures.
/// Clients keep retrying for longer than this.
pub const COOL_DOWN: Duration = Duration::from_secs(5);
/// The least time between two fetches that are triggered by keepalives of live sessions. Fetches
/// for unauthenticated callers do not restart this cool-down, so those callers cannot delay the
/// fetch of a key that a session's holder needs.
const HOLDER_COOL_DOWN: Duration = Duration::from_secs(1);
/// How long an unauthenticated caller waits for a fetch, counted from the fetch's start. After
/// that, the caller is told to retry.
const AWAITED_FOR: Duration = Duration::from_secs(1);
/// How long a session's holder waits for a fetch, counted from the fetch's start.
const HOLDER_AWAITS_FOR: Duration = Duration::from_secs(5);
/// The most unknown key ids that are remembered for one fetch. A caller with any further id is told
/// to retry.
const UNKNOWN_IDS_MAX: usize = 1_024;
/// The time-out of a background fetch. No caller waits that long, so it can be long enough to
/// survive a lost DNS packet.
const BACKGROUND_FETCH_WITHIN: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The kind of caller that has presented a token that no known key verifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyAsker {
    /// A caller that has proved nothing about itself.
    Stranger,
    /// A caller that knows the secret id of a live session.
    Holder,
}

fn is_over(pause: Duration, since: Option<Instant>) -> bool {
    since.is_none_or(|since| since.elapsed() >= pause)
}

/// On the leader, refreshes each issuer's keys when they are due. Never returns.
pub async fn run(node: Arc<Node>) {
    let mut tick = ticks(POLL_INTERVAL);
    loop {
        tick.tick().await;
        let known = node.state.read().identity();
        let leads = node.serving().is_some();
        let is_fetched = |issuer: &TokenIssuer| leads && !issuer.source.is_fixed;
        let mut states = node.key_fetches.lock();
        states.retain(|name, state| {
            state.running.is_some() || known.issuer(name).is_some_and(is_fetched)
        });
        let mut failing = 0_u32;
        for issuer in known.issuers().filter(|issuer| is_fetched(issuer)) {
            let state = states.entry(issuer.name.clone()).or_default();
            let has_failed = state.report.error.is_some();
            failing += u32::from(has_failed);
            let is_urgent = has_failed || !state.wanted.is_empty();
            let pause = if is_urgent {
                COOL_DOWN
            } else {
                REFRESH_INTERVAL
            };
            if state.running.is_none() && is_over(pause, state.begun) {
                node.begin_fetch(issuer.clone(), state);
            }
        }
        node.metrics.issuers_failing.set(failing);
    }
}

impl Node {
    /// Fetches the issuer's keys for a refused token, unless a cool-down forbids it. Call it on the
    /// leader. Returns whether a running or later fetch may still find the token's key.
    pub async fn look_for_key(self: &Arc<Self>, refusal: &LoginRefusal, asker: KeyAsker) -> bool {
        let known = self.state.read().identity();
        let Some((name, id)) = refusal.issuer_to_ask() else {
            return false;
        };
        let Some(issuer) = known.issuer(name).filter(|issuer| !issuer.source.is_fixed) else {
            return false;
        };
        let running = self.key_fetches.with(&issuer.name, |state| {
            if state.wanted.len() < UNKNOWN_IDS_MAX {
                state.wanted.insert(id.clone());
            }
            let is_due = match asker {
                KeyAsker::Stranger => is_over(COOL_DOWN, state.begun),
                KeyAsker::Holder => is_over(HOLDER_COOL_DOWN, state.begun_for_holder),
            };
            if is_due && state.running.is_none() {
                self.begin_fetch(issuer.clone(), state);
                if asker == KeyAsker::Holder {
                    state.begun_for_holder = state.begun;
                }
            }
            state.running.clone().zip(state.begun)
        });
        if let Some((ended, begun)) = running {
            let patience = match asker {
                KeyAsker::Stranger => AWAITED_FOR,
                KeyAsker::Holder => HOLDER_AWAITS_FOR,
            };
            let _late = timeout_at(begun + patience, ended.cancelled()).await;
        }
        !self
            .key_fetches
            .with(name, |state| state.looked_for.contains(id))
    }

    /// Starts a fetch in its own task, so that it completes even if its caller goes away.
    fn begin_fetch(self: &Arc<Self>, issuer: TokenIssuer, state: &mut FetchState) {
        let node = Arc::clone(self);
        let wanted = std::mem::take(&mut state.wanted);
        let ended = state.running.insert(CancellationToken::new()).clone();
        state.begun = Some(Instant::now());
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(async move {
            let error = node.refresh_keys(&issuer).await.err().map(|error| format!("{error:#}"));
            let name = &issuer.name;
            let fetched_ms = error.is_none().then(|| node.now_ms());
            node.key_fetches.with(name, |state| {
                match (&error, &state.report.error) {
                    (Some(why), None) => tracing::warn!(%name, why, "an issuer's keys cannot be fetched; the last ones stay in use"),
                    (None, Some(_)) => tracing::info!(%name, "an issuer's keys were fetched again"),
                    _ => {}
                }
                if error.is_none() {
                    state.looked_for = wanted;
                }
                let fetched_ms = fetched_ms.or(state.report.fetched_ms);
                state.report = FetchReport { fetched_ms, error };
                state.running = None;
            });
            ended.cancel();
        }));
    }

    async fn refresh_keys(&self, issuer: &TokenIssuer) -> anyhow::Result<()> {
        let stored = || {
            self.state
                .read()
                .identity()
                .keys(&issuer.name)
                .cloned()
                .collect::<Vec<_>>()
        };
        let known = stored();
        let fetched = self.fetch_keys(issuer, BACKGROUND_FETCH_WITHIN).await?;
        if stored() != known {
            // Discard this result. An operator's command has changed the stored keys during the
            // fetch, perhaps to withdraw a key.
            return Ok(());
        }
        let keys = self
            .key_fetches
            .with(&issuer.name, |state| state.with_new_keys(&known, fetched));
        if *keys != *known {
            let command = PutIssuerKeys {
                issuer: issuer.clone(),
                keys,
            };
            self.proposer.propose(command.into()).await?;
        }
        Ok(())
    }

    /// Fetches the issuer's keys now, without storing them.
    pub async fn fetch_keys(
        &self,
        issuer: &TokenIssuer,
        within: Duration,
    ) -> anyhow::Result<IssuerKeys> {
        self.metrics.issuer_fetches.increment(1);
        let fetched = Box::pin(fetch::fetch(issuer, &self.key_fetches.credentials, within)).await;
        if fetched.is_err() {
            self.metrics.issuer_fetches_failed.increment(1);
        }
        Ok(fetched?)
    }
}
