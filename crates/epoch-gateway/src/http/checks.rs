//! Resolves doubts by the check requests that their routes have named.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use epoch_guard::ledger::{CallRecord, Finish, Outcome, Resolution};
use futures::StreamExt as _;
use hyper::Request;
use serde_json::Value;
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
    let text = String::from_utf8_lossy(&body);
    let found = check
        .contains
        .map_or(Some(true), |it| finds(&text, &it, check.path.contains('?')));
    // Without a cause, the call's gateway has not reported, and may still send it.
    let is_over = call.cause.is_some()
        && check
            .absent_after_ms
            .is_some_and(|it| call.doubted_ms >= it);
    let note = format!("GET {} answered {}", check.path, head.status);
    let outcome = match head.status.as_u16() {
        200 if found.is_none() => bail!("{note}, with neither a hit nor a clear miss"),
        200 if found == Some(true) => {
            Outcome::Done(answer::encode(head.status, &head.headers, &body))
        }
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

/// `None` if the answer is unclear. A search may repeat its query, so in JSON only a whole value
/// within a list is a hit.
fn finds(body: &str, wanted: &str, is_search: bool) -> Option<bool> {
    fn is_listed(json: &Value, in_list: bool, wanted: &str) -> bool {
        match json {
            Value::Array(items) => items.iter().any(|it| is_listed(it, true, wanted)),
            Value::Object(members) => members.values().any(|it| is_listed(it, in_list, wanted)),
            Value::String(text) => in_list && text == wanted,
            other => in_list && wanted.parse().is_ok_and(|it: Value| it == *other),
        }
    }
    match body.parse().ok().filter(|_| is_search) {
        Some(json) if is_listed(&json, false, wanted) => Some(true),
        Some(_) => (!mentions(body, wanted)).then_some(false),
        None => Some(mentions(body, wanted)),
    }
}

/// Whether `wanted` occurs, but not within a longer word: `order-1` is not in `order-12`. In JSON,
/// it may be escaped in any way.
fn mentions(body: &str, wanted: &str) -> bool {
    let is_word = |it: char| it.is_alphanumeric() || "-_".contains(it);
    let joins = |a: &str, b: &str| a.ends_with(is_word) && b.starts_with(is_word);
    let has = |text: &str, wanted: &str| {
        let mut found = text.match_indices(wanted);
        found.any(|(at, it)| !joins(&text[..at], it) && !joins(it, &text[at + it.len()..]))
    };
    has(body, wanted)
        || serde_json::from_str::<Value>(body).is_ok_and(|json| {
            let (json, quoted) = (json.to_string(), serde_json::json!(wanted).to_string());
            has(&json, wanted) || has(&json, &quoted[1..quoted.len() - 1])
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_repeats_its_query_has_no_hit() {
        for (body, found) in [
            (r#"{"query":"a-1","data":[{"ref":"a-1"}]}"#, Some(true)),
            (r#"{"query":"a-1","data":[]}"#, None),
            (r#"{"links":["/mail?ref=a-1"],"data":[]}"#, None),
            (r#"[{"ref":"a-1-b"}]"#, Some(false)),
        ] {
            assert_eq!(finds(body, "a-1", true), found, "{body}");
        }
    }

    #[test]
    fn a_check_finds_escaped_text_and_no_part_of_a_word() {
        let body = r#"[{"ref": "order-12"}, {"ref": "J\u00fcrgen\/\"x\""}]"#;
        for found in ["order-12", r#""ref":"order-12""#, "Jürgen/\"x\""] {
            assert!(mentions(body, found), "{found}");
        }
        assert!(!mentions(body, "order-1") && !mentions(body, "der-12"));
    }
}
