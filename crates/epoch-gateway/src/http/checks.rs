//! Resolves doubts by the check requests that their routes have named.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use epoch_guard::ledger::{CallRecord, Finish, Outcome, Resolution};
use futures::StreamExt as _;
use hyper::Request;
use tokio::time::{sleep, timeout};

use super::answer;
use super::server::Server;
use crate::clock::uptime;
use crate::gate::Failure;
use crate::rule::Check;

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
    let check: Option<Check> = call
        .check_request
        .as_deref()
        .map(serde_json::from_str)
        .transpose()?;
    let Some(check) = check.filter(|it| it.upstream == site.upstream.url) else {
        return Ok(());
    };
    let failed = |failure: Failure| anyhow!(failure.cause());
    let request = Request::get(&check.path)
        .header("user-agent", "epoch-gateway")
        .body(())?;
    let request = site.upstream.request(&request.into_parts().0, Bytes::new());
    let (head, body) = site
        .upstream
        .call(request, None)
        .await
        .map_err(failed)?
        .into_parts();
    let body = body
        .whole(site.settings.body_bytes_max())
        .await
        .map_err(failed)?;
    let is_found = check
        .contains
        .is_none_or(|it| mentions(&String::from_utf8_lossy(&body), &it));
    // Without a cause, the call's gateway has not reported, and may still send it.
    let is_over = call.cause.is_some()
        && check
            .absent_after_ms
            .is_some_and(|it| call.doubted_ms >= it);
    let note = format!("GET {} answered {}", check.path, head.status);
    let outcome = match head.status.as_u16() {
        200 if is_found => Outcome::Done(answer::encode(head.status, &head.headers, &body)),
        200 | 404 if is_over => Outcome::NotDone,
        200 | 404 => return Ok(()),
        _ => bail!(note),
    };
    let is_done = outcome != Outcome::NotDone;
    let resolution = Some(Resolution {
        by: "check".to_owned(),
        note,
    });
    if server
        .gate
        .ledger
        .finish(Finish {
            call: call.id,
            outcome,
            resolution,
        })
        .await?
        .is_some()
    {
        tracing::info!(call = %call.id, is_done, "a check has resolved a doubt");
    }
    Ok(())
}

/// Whether `wanted` occurs, but not within a longer word: `order-1` is not in `order-12`. In JSON,
/// it may be escaped in any way.
fn mentions(body: &str, wanted: &str) -> bool {
    let joins = |a: &str, b: &str| {
        a.ends_with(char::is_alphanumeric) && b.starts_with(char::is_alphanumeric)
    };
    let has = |text: &str, wanted: &str| {
        let mut found = text.match_indices(wanted);
        found.any(|(at, it)| !joins(&text[..at], it) && !joins(it, &text[at + it.len()..]))
    };
    has(body, wanted)
        || serde_json::from_str::<serde_json::Value>(body).is_ok_and(|json| {
            let (json, quoted) = (json.to_string(), serde_json::json!(wanted).to_string());
            has(&json, wanted) || has(&json, &quoted[1..quoted.len() - 1])
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_finds_escaped_text_and_no_part_of_a_word() {
        let body = r#"[{"ref": "order-12"}, {"ref": "J\u00fcrgen\/\"x\""}]"#;
        for found in ["order-12", r#""ref":"order-12""#, "Jürgen/\"x\""] {
            assert!(mentions(body, found), "{found}");
        }
        assert!(!mentions(body, "order-1") && !mentions(body, "der-12"));
    }
}
