//! These tests use an upstream that honours idempotency keys, so the gateway may send a call again.

use anyhow::Result;
use epoch_tests::eventually;

use super::answer::{Call as _, IN_DOUBT, IN_FLIGHT};
use super::site::{BY_PATH, Site};

on_both_ledgers!(a_doubt_is_settled_by_sending_the_call_again);
async fn a_doubt_is_settled_by_sending_the_call_again(mut site: Site) -> Result<()> {
    let settings = &format!("{BY_PATH}idempotent_for = '24h'\nintent = 'pay'\n");
    tokio::try_join!(
        only_done_ends_a_call_that_may_have_acted(&site, settings),
        a_doubt_outlasts_its_caller(&site, settings),
        a_retry_takes_over_from_a_dead_gateway(&site, settings),
        a_call_under_another_key_is_not_sent_again(&site, settings),
    )?;
    site.unharmed()
}

async fn only_done_ends_a_call_that_may_have_acted(site: &Site, settings: &str) -> Result<()> {
    let gateway = site.gateway(settings).await?;
    let grant = site.grant("flaky").await?;
    gateway
        .write(&grant, "open")
        .header("x-status", 409)
        .answer()
        .await?
        .is(409);
    let (caller, dropped) = site.open_call(&gateway, &grant).await?;
    let key = dropped.request.headers("idempotency-key").concat();
    assert!(!key.is_empty() && key != "open");
    drop(dropped);
    let successor = site.successor(&grant).await?;
    for status in [503, 409, 429, 400, 201] {
        let again = site.upstream.held("flaky").await?;
        assert_eq!(again.request.headers("idempotency-key"), [&key]);
        gateway
            .barrier(&successor)
            .answer()
            .await?
            .refuses(IN_FLIGHT);
        match status {
            201 => again.replay(status, "charged").await?,
            _ => again.answer(status, "charged").await?,
        }
    }
    // The original caller gets this answer without the mark of a replay.
    caller.await??.is(201);
    gateway
        .write(&successor, "open")
        .answer()
        .await?
        .replays(201, "charged");
    assert!(site.call("flaky").await?.is_null());
    Ok(())
}

async fn a_doubt_outlasts_its_caller(site: &Site, settings: &str) -> Result<()> {
    let gateway = site.gateway(&format!("{settings}timeout = '2s'")).await?;
    let grant = site.grant("outage").await?;
    site.upstream.set_page("/outage", 503, "");
    gateway.write(&grant, "1").answer().await?.refuses(IN_DOUBT);
    site.upstream.set_page("/outage", 201, "charged");
    let successor = site.successor(&grant).await?;
    gateway
        .barrier(&successor)
        .answer_after(IN_DOUBT)
        .await?
        .is(200);
    gateway
        .write(&successor, "1")
        .answer()
        .await?
        .replays(201, "charged");
    Ok(())
}

async fn a_retry_takes_over_from_a_dead_gateway(site: &Site, settings: &str) -> Result<()> {
    let mut gateway = site.gateway(settings).await?;
    let grant = site.grant("killed").await?;
    let (_caller, held) = site.open_call(&gateway, &grant).await?;
    gateway.restart().await?;
    site.upstream.set_page("/killed", 201, "charged");
    let successor = site.successor(&grant).await?;
    let retry = || gateway.write(&successor, "a new key").body("open");
    for other in [
        retry().bearer_auth("another party"),
        retry().body("another sum"),
    ] {
        other.answer_after(IN_FLIGHT).await?.refuses(IN_DOUBT);
    }
    retry().answer().await?.replays(201, "charged");
    let mut sent = site.upstream.requests();
    sent.retain(|request| request.target() == "/killed");
    assert_eq!(sent.len(), 2);
    assert_eq!(
        sent[1].header("idempotency-key"),
        held.request.header("idempotency-key")
    );
    eventually!(site.call("killed").await?.is_null());
    Ok(())
}

/// If a call was first sent before its route had `idempotent_for`, the upstream got the caller's
/// own idempotency key. Such a call must not be sent again under the gateway's key, which the
/// upstream does not know.
async fn a_call_under_another_key_is_not_sent_again(site: &Site, settings: &str) -> Result<()> {
    let before = site.gateway(&format!("{BY_PATH}intent = 'pay'")).await?;
    let grant = site.grant("earlier").await?;
    before
        .write(&grant, "1")
        .header("x-status", 503)
        .answer()
        .await?;
    let after = site.gateway(settings).await?;
    after.write(&grant, "1").answer().await?.refuses(IN_DOUBT);
    assert_eq!(site.upstream.count("earlier"), 1);
    Ok(())
}
