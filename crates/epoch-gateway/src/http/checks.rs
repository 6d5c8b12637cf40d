//! Resolves doubts in the background, by sending the checks that are stored with their calls.
//!
//! **Invariants:**
//!
//! - A hit resolves a call as done only if no equal, failed or reopened call can explain it.
//! - A miss resolves a call as not done only if the call's gateway has reported the doubt, the
//!   rule's `absent_after` has passed since, and the check was sent with the caller's credential.
//!   Otherwise the effect could still come, or be hidden from the check, and the caller's retry
//!   would repeat it.

use std::collections::BTreeMap;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use epoch_core::error_chain;
use epoch_guard::ledger::{CallRecord, Finish, Outcome, Resolution};
use futures::StreamExt as _;
use hyper::{HeaderMap, Request};
use tokio::time::{sleep, timeout};

use super::answer::Answer;
use super::keying::key_of;
use super::site::Site;
use crate::check::{Check, Evidence};
use crate::clock::uptime;
use crate::gate::{Failure, SETTLED_BY_RESENDING, SETTLED_BY_RESENDING_4};
use crate::ledger::Ledger;
use crate::ledger::error::LedgerError;
use crate::{library_ids, stored};

/// The bounds of the pause before a doubt is checked again. Within them, the pause is a quarter of
/// the doubt's age.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const AT_ONCE_MAX: usize = 4;

/// Why a check has left its call in doubt. `finding` is the request and its answer's status.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Unreadable(#[from] serde_json::Error),
    #[error("an equal call came before, and the check could find that one's effect")]
    LaterOccurrence,
    #[error("it may have found the effect of an earlier call, which has failed or was reopened")]
    EarlierRound,
    #[error("it has found the task's intent id, which all scopes of the job share")]
    SharedKey,
    #[error(transparent)]
    InvalidPath(#[from] hyper::http::Error),
    #[error("this gateway has not seen the caller's credential since its start")]
    UnknownLogin,
    #[error(transparent)]
    Unanswered(#[from] Failure),
    #[error(transparent)]
    TimedOut(#[from] tokio::time::error::Elapsed),
    #[error("{finding}, but may have lacked the caller's credential")]
    MissWithoutLogin { finding: String },
    #[error("{finding}, with neither a hit nor a clear miss")]
    Unclear { finding: String },
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

/// Checks the ledger's calls in doubt, also those of other gateways. Never returns.
pub(super) async fn run(ledger: &Ledger, site: &ArcSwap<Site>) {
    let mut not_before = BTreeMap::new();
    loop {
        sleep(PAUSE_MIN).await;
        not_before.retain(|_, time| *time > uptime());
        let mut due = ledger.calls(false).await.unwrap_or_default();
        due.retain(|call| !not_before.contains_key(&call.id));
        for call in &due {
            let pause = PAUSE_MAX.min(Duration::from_millis(call.doubted_ms / 4));
            not_before.insert(call.id, uptime() + pause);
        }
        let one = |call: CallRecord| async move {
            let checked = timeout(ANSWER_WITHIN, check(ledger, site, &call)).await;
            if let Err(error) = checked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                let error = error_chain(&error);
                tracing::warn!(call = %call.id, "a check has failed: {error}");
            }
        };
        futures::stream::iter(due)
            .for_each_concurrent(AT_ONCE_MAX, one)
            .await;
    }
}

async fn check(ledger: &Ledger, site: &ArcSwap<Site>, call: &CallRecord) -> Result<(), CheckError> {
    let site = site.load_full();
    let check: Check = match call.check_request.as_deref() {
        None | Some(SETTLED_BY_RESENDING | SETTLED_BY_RESENDING_4) => return Ok(()),
        Some(json) => serde_json::from_str(json)?,
    };
    if check.upstream != site.upstream.url {
        return Ok(());
    }
    let (check, answer) = find(ledger, &site, call, check).await?;
    let finding = format!("GET {} answered {}", check.path, answer.status());
    // A miss is final only if the call has a `cause`. Without one, the call's gateway has not
    // reported the doubt, and may still send the call.
    let is_miss_final = call.cause.is_some()
        && check
            .absent_after_ms
            .is_some_and(|ms| call.doubted_ms >= ms);
    let outcome = match check.evidence(&answer) {
        Evidence::Present => Outcome::Done(stored::encode_http(
            answer.status(),
            answer.headers(),
            answer.body(),
        )),
        Evidence::Absent if !is_miss_final => return Ok(()),
        // Without the caller's credential a miss proves nothing: a private resource answers 404 to
        // a stranger.
        Evidence::Absent if check.login.is_none() => {
            return Err(CheckError::MissWithoutLogin { finding });
        }
        Evidence::Absent => Outcome::NotDone,
        Evidence::Unclear => return Err(CheckError::Unclear { finding }),
    };
    let is_done = outcome != Outcome::NotDone;
    let finish = Finish {
        call: call.id,
        outcome,
        resolution: Some(Resolution {
            by: "check".to_owned(),
            note: finding,
        }),
    };
    if ledger.finish(finish).await?.is_some() {
        tracing::info!(call = %call.id, is_done, "a check has resolved a doubt");
    }
    Ok(())
}

/// Sends the call's check, which may have a variant for each idempotency key. Returns the deciding
/// variant together with its answer. Fails if the check finds an effect that another call may have
/// caused.
async fn find(
    ledger: &Ledger,
    site: &Site,
    call: &CallRecord,
    check: Check,
) -> Result<(Check, Answer), CheckError> {
    if check.intent.is_some() && check.intent != call.intent {
        return Err(CheckError::LaterOccurrence);
    }
    let intent = call.intent.as_deref().unwrap_or_default();
    let past = ledger.past(call.scope.clone(), intent.to_owned(), Some(check.subject()));
    let past = past.await?;
    let by_key = check.for_key(&key_of(&call.scope, intent, past.round));
    if let Some(by_key) = &by_key {
        let answer = ask(site, by_key).await?;
        if by_key.evidence(&answer) != Evidence::Absent {
            return Ok((by_key.clone(), answer));
        }
    }
    // Even if the check with the gateway's idempotency key has found nothing, send the check with
    // the caller's original key. The upstream may have read that key, the task's intent id, from
    // the request's body.
    let answer = ask(site, &check).await?;
    match check.evidence(&answer) {
        Evidence::Present if by_key.is_some() => Err(CheckError::SharedKey),
        Evidence::Present if past.may_have_acted => Err(CheckError::EarlierRound),
        Evidence::Present if library_ids::is_later_count(intent) => {
            Err(CheckError::LaterOccurrence)
        }
        _ => Ok((check, answer)),
    }
}

/// Sends the check with the credentials of the call's caller. An answer for another account would
/// prove nothing.
async fn ask(site: &Site, check: &Check) -> Result<Answer, CheckError> {
    let request = Request::get(&check.path).header("user-agent", "epoch-gateway");
    let (mut head, ()) = request.body(())?.into_parts();
    let anonymous = site.parties().login_digest(&HeaderMap::new());
    if let Some(login) = check.login.filter(|login| *login != anonymous.0) {
        let headers = site.logins.find(&login).ok_or(CheckError::UnknownLogin)?;
        head.headers.extend(headers);
    }
    let request = site.upstream.request(&head, Bytes::new());
    let answer = site
        .upstream
        .fetch(request, None, site.settings.body_bytes_max());
    Ok(answer.await?)
}
