//! Resolves doubts by the check requests that their routes have named.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use epoch_guard::ledger::{CallRecord, Finish, Outcome, Resolution};
use futures::StreamExt as _;
use hyper::{HeaderMap, Request};
use tokio::time::{sleep, timeout};

use super::answer::{self, Answer};
use super::server::Server;
use super::site::Site;
use crate::check::{Check, Evidence};
use crate::clock::uptime;
use crate::gate::SETTLED_BY_RESENDING;

/// Between these bounds, a doubt is checked again after a quarter of its age.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const AT_ONCE_MAX: usize = 4;

/// Never returns.
pub(super) async fn run(server: Arc<Server>) {
    let (server, mut not_before) = (&*server, BTreeMap::new());
    loop {
        sleep(PAUSE_MIN).await;
        not_before.retain(|_, time| *time > uptime());
        let mut due = server.gate.ledger.calls(false).await.unwrap_or_default();
        due.retain(|call| !not_before.contains_key(&call.id));
        for call in &due {
            let pause = PAUSE_MAX.min(Duration::from_millis(call.doubted_ms / 4));
            not_before.insert(call.id, uptime() + pause);
        }
        let one = |call: CallRecord| async move {
            let checked = timeout(ANSWER_WITHIN, check(server, &call)).await;
            if let Err(error) = checked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::warn!(call = %call.id, "a check has failed: {error:#}");
            }
        };
        futures::stream::iter(due)
            .for_each_concurrent(AT_ONCE_MAX, one)
            .await;
    }
}

async fn check(server: &Server, call: &CallRecord) -> Result<()> {
    let site = server.site.load_full();
    let check: Check = match call.check_request.as_deref() {
        None | Some(SETTLED_BY_RESENDING) => return Ok(()),
        Some(json) => serde_json::from_str(json)?,
    };
    if check.upstream != site.upstream.url {
        return Ok(());
    }
    ensure!(
        check.intent.is_none() || check.intent == call.intent,
        "an equal call was done before, and the check would find that one's effect"
    );
    let answer = ask(&site, &check).await?;
    let note = format!("GET {} answered {}", check.path, answer.status());
    // Without a cause, the call's gateway has not reported, and may still send it.
    let is_over = call.cause.is_some()
        && check
            .absent_after_ms
            .is_some_and(|ms| call.doubted_ms >= ms);
    let outcome = match check.evidence(&answer) {
        Evidence::Present => Outcome::Done(answer::encode(
            answer.status(),
            answer.headers(),
            answer.body(),
        )),
        Evidence::Absent if !is_over => return Ok(()),
        // A private resource answers 404 to a stranger.
        Evidence::Absent if check.login.is_none() => {
            bail!("{note}, but may have lacked the caller's credential")
        }
        Evidence::Absent => Outcome::NotDone,
        Evidence::Unclear => bail!("{note}, with neither a hit nor a clear miss"),
    };
    let is_done = outcome != Outcome::NotDone;
    let finish = Finish {
        call: call.id,
        outcome,
        resolution: Some(Resolution {
            by: "check".to_owned(),
            note,
        }),
    };
    if server.gate.ledger.finish(finish).await?.is_some() {
        tracing::info!(call = %call.id, is_done, "a check has resolved a doubt");
    }
    Ok(())
}

/// Sends the check as the call's caller. Another account's answer would prove nothing.
async fn ask(site: &Site, check: &Check) -> Result<Answer> {
    let request = Request::get(&check.path).header("user-agent", "epoch-gateway");
    let (mut head, ()) = request.body(())?.into_parts();
    let anonymous = site.parties().login_digest(&HeaderMap::new());
    if let Some(login) = check.login.filter(|login| *login != anonymous.0) {
        let unknown = "this gateway has not seen the caller's credential since its start";
        head.headers
            .extend(site.logins.find(&login).context(unknown)?);
    }
    let request = site.upstream.request(&head, Bytes::new());
    let answer = site
        .upstream
        .fetch(request, None, site.settings.body_bytes_max());
    answer.await.map_err(|failure| anyhow!(failure.cause()))
}
