//! This file tests the barrier before a read that has a certificate.

use anyhow::Result;
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;
use reqwest::RequestBuilder;
use serde_json::json;

use super::answer::{Call as _, IN_DOUBT, IN_FLIGHT, SUPERSEDED, UNCERTIFIED};
use super::naming::task_intent;
use super::process::Gateway;
use super::site::{BY_PATH, Site};

const ROUTES: &str = "route = [
    { path = '/search', read_only = true },
    { path = '/pay/{id}', scope = 'pay', idempotent_for = '24h' },
    { path = '/checked', scope = 'checked', check = { path = '/sent/{intent}' } },
]";

fn read(gateway: &Gateway, grant: &JsonGrant) -> RequestBuilder {
    gateway
        .get("page")
        .header("epoch-certificate", &grant.certificate)
}

on_both_ledgers!(a_read_with_a_certificate_raises_the_fence_first);
async fn a_read_with_a_certificate_raises_the_fence_first(mut site: Site) -> Result<()> {
    let gateway = &site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    no_late_write_follows_a_successors_read(&site, gateway).await?;
    a_read_waits_for_a_predecessors_call(&site, gateway).await?;
    a_read_only_tool_raises_the_fence(&site).await?;
    site.unharmed()
}

async fn no_late_write_follows_a_successors_read(site: &Site, gateway: &Gateway) -> Result<()> {
    let mut old = site.grant("counter").await?;
    for is_get in [true, false] {
        read(gateway, &old).answer().await?.is(200);
        let new = site.successor(&old).await?;
        let reading = if is_get {
            read(gateway, &new)
        } else {
            gateway.post_as(&new, "search")
        };
        reading.answer().await?.is(200);
        gateway
            .write(&old, "late")
            .answer()
            .await?
            .refuses(SUPERSEDED);
        read(gateway, &old).answer().await?.refuses(SUPERSEDED);
        // A caller that says that it writes no more reads as one without a certificate does.
        let ended = read(gateway, &old).header("epoch-expected-revision", (1_u64 << 53) - 1);
        ended.answer().await?.is(200);
        old = new;
    }
    assert_eq!(site.upstream.count("counter"), 0);
    gateway.get("page").answer().await?.is(200);
    let forged = gateway.get("page").header("epoch-certificate", "a.b.c");
    forged.answer().await?.refuses(UNCERTIFIED);
    Ok(())
}

async fn a_read_waits_for_a_predecessors_call(site: &Site, gateway: &Gateway) -> Result<()> {
    let old = site.grant("busy").await?;
    let (caller, held) = site.open_call(gateway, &old).await?;
    read(gateway, &old).answer().await?.is(200);
    let new = site.successor(&old).await?;
    read(gateway, &new).answer().await?.refuses(IN_FLIGHT);
    held.answer(201, "sent").await?;
    caller.await??.is(201);
    read(gateway, &new).answer().await?.is(200);
    gateway
        .write(&new, "open")
        .answer()
        .await?
        .replays(201, "sent");
    Ok(())
}

async fn a_read_only_tool_raises_the_fence(site: &Site) -> Result<()> {
    let gateway = site
        .gateway("mcp = true\nscope = 'tool'\nread_only_tools = 'look'")
        .await?;
    let call = |grant: &JsonGrant, tool: &str| {
        let params = json!({"name": tool, "_meta": {"epochd/certificate": grant.certificate}});
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
        gateway.post("mcp").json(&call).start()
    };
    let old = site.grant("tool").await?;
    let reader = call(&site.successor(&old).await?, "look");
    site.upstream.held("mcp").await?.answer(200, "{}").await?;
    reader.await??.is(200);
    for tool in ["send", "look"] {
        let refusal = call(&old, tool).await??.json();
        assert_eq!(refusal["result"]["_meta"]["epochd/reason"], SUPERSEDED.1);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn only_the_first_read_of_a_grant_needs_the_ledger() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let gateway = site.gateway(BY_PATH).await?;
    let grant = site.grant("page").await?;
    read(&gateway, &grant).answer().await?.is(200);
    let other_process = rusqlite::Connection::open(&site.ledger)?;
    other_process.execute_batch("BEGIN IMMEDIATE")?;
    read(&gateway, &grant).answer().await?.is(200);
    site.unharmed()
}

on_both_ledgers!(a_retry_passes_the_doubt_that_only_it_can_resolve);
async fn a_retry_passes_the_doubt_that_only_it_can_resolve(mut site: Site) -> Result<()> {
    let mut gateway = site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    let steps = [task_intent("run/1")?, task_intent("run/2")?];
    let (payer, checked) = (site.grant("pay").await?, site.grant("checked").await?);
    let mut held = Vec::new();
    for (grant, path, step) in [
        (&payer, "pay/0", 0),
        (&payer, "pay/1", 1),
        (&checked, "checked", 0),
    ] {
        let write = gateway
            .post_as(grant, path)
            .header("epoch-step", &steps[step]);
        let caller = write.bearer_auth("a").header("x-hold", 1).start();
        held.push((caller, site.upstream.held(path).await?));
    }
    let (payer, checked) = (
        site.successor(&payer).await?,
        site.successor(&checked).await?,
    );
    let barrier = gateway.barrier(&payer).header("epoch-step", &steps[0]);
    barrier.answer().await?.refuses(IN_FLIGHT);
    gateway.restart().await?;
    eventually!(site.list("doubts").await?.len() == 3);

    for grant in [&payer, &checked] {
        for asking in [gateway.barrier(grant), read(&gateway, grant)] {
            let by = |name, task: &str| asking.try_clone().unwrap().header(name, task).answer();
            by("epoch-step", &steps[0]).await?.is(200);
            by("epoch-task", &steps[0]).await?.is(200);
            by("epoch-step", &task_intent("run/3")?)
                .await?
                .refuses(IN_DOUBT);
            asking.answer().await?.refuses(IN_DOUBT);
        }
        let new_write = gateway.write(grant, "new").header("epoch-step", &steps[0]);
        new_write.answer().await?.refuses(IN_DOUBT);
    }

    // Steps that ran side by side each settle their own call.
    for (path, step) in ["pay/0", "pay/1"].into_iter().zip(&steps) {
        site.upstream.set_page(&format!("/{path}"), 201, path);
        let retry = gateway.post_as(&payer, path).header("epoch-step", step);
        retry.bearer_auth("a").answer().await?.replays(201, path);
    }
    gateway.barrier(&payer).answer().await?.is(200);

    // The retry brings the credentials for the check, which looks for the key that the API got.
    let key = held[2]
        .1
        .request
        .header("idempotency-key")
        .unwrap_or_default();
    let found = json!({"id": key}).to_string();
    site.upstream.set_page(&format!("/sent/{key}"), 200, &found);
    let retry = gateway
        .post_as(&checked, "checked")
        .header("epoch-step", &steps[0]);
    retry
        .bearer_auth("a")
        .answer_after(IN_DOUBT)
        .await?
        .replays(200, &found);
    assert_eq!(site.upstream.count("checked"), 1);
    site.unharmed()
}
