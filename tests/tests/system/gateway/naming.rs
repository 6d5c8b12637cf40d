//! This file tests writes to which neither the caller nor the route gives an intent id.

use anyhow::Result;
use epoch_core::Task;
use epoch_tests::grants::JsonGrant;
use serde_json::{Value, json};

use super::answer::{Answer, Call as _, IN_DOUBT, REUSED};
use super::process::Gateway;
use super::site::{BY_PATH, Site};

const REQUIRED: (u16, &str) = (400, "INTENT_REQUIRED");
const UPGRADE_STEP: &str =
    r#"(upgrade step "Name each write through a gateway" in the changelog of 0.3.0)"#;
const ROUTES: &str = "route = [
    { path = '/declared/named', scope = 'declared', intent = 'order' },
    { path = '/declared/repeatable', scope = 'declared', repeatable = true },
    { path = '/declared/keyed', scope = 'charge', intent = '{header.Idempotency-Key}' },
    { path = '/declared/read', read_only = true },
]";

/// The intent id that all attempts of this task or step share.
pub(super) fn task_intent(task: &str) -> Result<String> {
    Ok(Task::parse(task)?.intent("")?.into())
}

#[track_caller]
fn assert_names_upgrade_step(refusal: &Answer) {
    let problem = refusal.json();
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert!(detail.ends_with(UPGRADE_STEP), "{refusal:?}");
}

on_both_ledgers!(an_unnamed_write_is_never_taken_for_a_retry);
async fn an_unnamed_write_is_never_taken_for_a_retry(mut site: Site) -> Result<()> {
    let gateway = &site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    it_is_forwarded_unless_it_may_be_a_retry(&site, gateway).await?;
    a_declared_call_needs_no_name(&site, gateway).await?;
    a_step_lends_its_name_to_one_write(&site, gateway).await?;
    a_key_that_an_sdk_makes_up_is_no_name(&site, gateway).await?;
    a_streamed_answer_says_that_the_step_is_done(&site, gateway).await?;
    site.unharmed()
}

async fn it_is_forwarded_unless_it_may_be_a_retry(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("seat").await?;
    let reserve = || gateway.post_as(&grant, "seat").body("reserve");
    let under_task = reserve().header("epoch-task", task_intent("trip")?);
    assert_names_upgrade_step(&under_task.answer().await?.refuses(REQUIRED));
    let repeated = reserve().header("epoch-unanswered", "true");
    repeated.answer().await?.refuses(IN_DOUBT);
    assert_eq!(site.upstream.count("seat"), 0);

    for _ in 0..2 {
        reserve().answer().await?.is(200);
    }
    assert_eq!(site.upstream.count("seat"), 2);
    Ok(())
}

async fn a_declared_call_needs_no_name(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("declared").await?;
    let task = task_intent("trip")?;
    for (name, value) in [
        ("epoch-task", &*task),
        ("epoch-step", &task),
        ("epoch-unanswered", "true"),
    ] {
        for call in [
            gateway.write(&grant, "by the caller"),
            gateway.post_as(&grant, "declared/named"),
            gateway.post_as(&grant, "declared/repeatable"),
            gateway.post_as(&grant, "declared/read"),
        ] {
            let answer = call.header(name, value).answer().await?;
            assert_eq!(
                (answer.status, answer.header("epoch-step")),
                (200, None),
                "{answer:?}"
            );
        }
    }
    let counts = ["", "/named", "/repeatable", "/read"];
    let counts = counts.map(|path| site.upstream.count(&format!("declared{path}")));
    assert_eq!(counts, [1, 1, 3, 3]);
    Ok(())
}

async fn a_step_lends_its_name_to_one_write(site: &Site, gateway: &Gateway) -> Result<()> {
    let (first, second) = (task_intent("run/1")?, task_intent("run/2")?);
    let write = |grant: &JsonGrant, step: &str, body: &'static str| {
        gateway
            .post_as(grant, "steps")
            .header("epoch-step", step)
            .body(body)
    };
    let old = site.grant("steps").await?;
    let failed = write(&old, &first, "wrong").header("x-status", 400);
    let failed = failed.answer().await?.is(400);
    assert_eq!(failed.header("epoch-step"), Some("taken"));
    let again = write(&old, &first, "wrong").answer().await?;
    let again = again.replays(400, &failed.text);
    let detail = again.header("epoch-detail").unwrap_or_default();
    assert!(detail.ends_with(UPGRADE_STEP), "{again:?}");
    let sent = write(&old, &first, "right").answer().await?.is(200);
    assert_eq!(sent.header("epoch-step"), Some("done"));

    let new = site.successor(&old).await?;
    let retry = write(&new, &first, "right").header("epoch-unanswered", "true");
    let replay = retry.answer().await?.replays(200, &sent.text);
    assert_eq!(replay.header("epoch-step"), Some("done"));
    assert_names_upgrade_step(&write(&new, &first, "more").answer().await?.refuses(REUSED));
    write(&new, &second, "right").answer().await?.is(200);
    write(&new, "true", "right")
        .answer()
        .await?
        .refuses((400, "INVALID_ARGUMENT"));
    assert_eq!(site.upstream.count("steps"), 3);
    Ok(())
}

async fn a_key_that_an_sdk_makes_up_is_no_name(site: &Site, gateway: &Gateway) -> Result<()> {
    // Stripe's Python SDK sets no version bits.
    const RANDOM: &str = "0f1e2d3c-4b5a-f978-0796-a5b4c3d2e1f0";
    let grant = site.grant("charge").await?;
    let task = task_intent("order")?;
    let charge = |key: &str| {
        let call = gateway.post_as(&grant, "charge");
        call.header("idempotency-key", key)
    };
    for block in ["epoch-task", "epoch-step"] {
        for key in [RANDOM, &format!("stripe-node-retry-{RANDOM}")] {
            let refusal = charge(key).header(block, &task).answer().await?;
            assert_names_upgrade_step(&refusal.refuses(REQUIRED));
        }
        let keyed = gateway
            .post_as(&grant, "declared/keyed")
            .header(block, &task);
        let refusal = keyed.header("idempotency-key", RANDOM).answer().await?;
        refusal.refuses(REQUIRED);
        let named = charge(&format!("{block}-{RANDOM}")).header(block, &task);
        named.answer().await?.is(200);
    }
    assert_eq!(site.upstream.count("charge"), 2);
    // Without a task, the key is good for the SDK's own retries.
    charge(RANDOM).answer().await?.is(200);
    assert_eq!(site.upstream.count("charge"), 3);
    Ok(())
}

async fn a_streamed_answer_says_that_the_step_is_done(
    site: &Site,
    gateway: &Gateway,
) -> Result<()> {
    let grant = site.grant("stream").await?;
    let step = task_intent("run/1")?;
    let write = || gateway.post_as(&grant, "stream");
    let caller = write()
        .header("epoch-step", &step)
        .header("x-hold", 1)
        .start();
    let answer = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\
        Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
    site.upstream.held("stream").await?.write(answer).await?;
    assert_eq!(caller.await??.is(200).header("epoch-step"), Some("done"));
    let retry = write().header("epoch-step", &step).answer().await?;
    assert_eq!(retry.replays(200, "a").header("epoch-step"), Some("done"));
    // The step's task intent is still free for a write of its own.
    let named = write().header("idempotency-key", &step).answer().await?;
    assert_eq!(named.is(200).header("idempotent-replayed"), None);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_tool_call_describes_its_block_in_its_meta() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let gateway = site.gateway("mcp = true\nscope = 'tool'").await?;
    let grant = site.grant("tool").await?;
    let call = |to: &str, key: &str, value: Value| {
        let meta = json!({"epochd/certificate": grant.certificate, key: value});
        let params = json!({"name": "send", "arguments": {"to": to}, "_meta": meta});
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
        gateway.post("mcp").json(&call).start()
    };
    let meta = |answer: Answer| answer.json()["result"]["_meta"].clone();
    let step = || json!(task_intent("run/1").unwrap());

    let caller = call("a", "epochd/step", step());
    let held = site.upstream.held("mcp").await?;
    assert!(!held.request.body.contains("epochd/"), "{:?}", held.request);
    held.answer(200, r#"{"jsonrpc":"2.0","id":1,"result":{"content":[]}}"#)
        .await?;
    assert_eq!(meta(caller.await??)["epochd/step"], "done");
    let replay = meta(call("a", "epochd/step", step()).await??);
    assert!(
        replay["epochd/step"] == "done" && replay["epochd/replayed"] == true,
        "{replay}"
    );
    for (key, value, reason) in [
        ("epochd/step", step(), "INTENT_REUSED"),
        ("epochd/task", step(), "INTENT_REQUIRED"),
        ("epochd/unanswered", json!(true), "CALL_IN_DOUBT"),
    ] {
        assert_eq!(meta(call("b", key, value).await??)["epochd/reason"], reason);
    }
    assert_eq!(site.upstream.count("mcp"), 1);
    site.unharmed()
}
