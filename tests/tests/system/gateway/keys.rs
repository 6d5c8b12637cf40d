//! This file tests which `Idempotency-Key` the upstream gets.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use epoch_core::Task;
use epoch_tests::eventually;

use super::answer::{Call as _, IN_DOUBT};
use super::process::Gateway;
use super::site::{BY_PATH, Site};

const ROUTES: &str = "[[route]]
path = '/checked/{id}'
scope = 'checked/{id}'
check = { path = '/charges/{intent}', absent_after = '1ms' }

[[route]]
path = '/by-reference/{id}'
scope = 'by-reference/{id}'
check = { path = '/mails/{header.x-reference}' }
";

on_both_ledgers!(each_action_has_a_key_of_its_own);
async fn each_action_has_a_key_of_its_own(mut site: Site) -> Result<()> {
    let gateway = &site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    let charge = String::from(Task::parse("job")?.intent("charge")?);
    a_tasks_key_differs_by_scope_and_after_an_error(&site, gateway, &charge).await?;
    a_check_looks_for_the_key_that_was_sent(&site, gateway, &charge).await?;
    a_check_takes_no_other_calls_effect_for_proof(&site, gateway, &charge).await?;
    a_check_by_reference_minds_calls_under_other_ids(&site, gateway).await?;
    an_answer_that_the_api_keeps_does_not_stick(&site, gateway, &charge).await?;
    site.unharmed()
}

fn last_key(site: &Site) -> Result<String> {
    Ok(site
        .upstream
        .last()?
        .header("idempotency-key")
        .context("no key")?
        .to_owned())
}

async fn a_tasks_key_differs_by_scope_and_after_an_error(
    site: &Site,
    gateway: &Gateway,
    charge: &str,
) -> Result<()> {
    let mut keys = BTreeSet::new();
    for customer in ["ada", "grace", "edsger"] {
        let grant = site.grant(customer).await?;
        let send = async |intent: &str, status: u16| {
            let write = gateway.write(&grant, intent).body(status.to_string());
            write.header("x-status", status).answer().await?.is(status);
            last_key(site)
        };
        // APIs do not store a 429 response under an idempotency key, so the retry can use the same
        // key.
        let first = send(charge, 429).await?;
        assert_eq!(send(charge, 400).await?, first);
        keys.extend([first, send(charge, 404).await?, send(charge, 200).await?]);
        site.run(["reopen", customer, charge, "--note", "refunded"])
            .await?
            .exits(0, &[])?;
        keys.insert(send(charge, 200).await?);
        for status in [400, 200] {
            assert_eq!(send("the user's", status).await?, "the user's");
        }
    }
    assert_eq!(keys.len(), 12, "{keys:?}");
    Ok(())
}

async fn a_check_looks_for_the_key_that_was_sent(
    site: &Site,
    gateway: &Gateway,
    charge: &str,
) -> Result<()> {
    let grant = site.grant("checked/key").await?;
    let rejected = gateway.write(&grant, charge).body("wrong");
    rejected.header("x-status", 400).answer().await?.is(400);
    let failed_key = last_key(site)?;
    let caller = gateway.write(&grant, charge).header("x-hold", 1).start();
    let held = site.upstream.held("checked/key").await?;
    let key = last_key(site)?;
    assert_ne!(key, failed_key);
    let found = format!(r#"{{"key":"{key}"}}"#);
    site.upstream
        .set_page(&format!("/charges/{key}"), 200, &found);
    site.upstream
        .set_page(&format!("/charges/{}", charge.replace(':', "%3A")), 404, "");
    drop(held);
    caller.await??.refuses(IN_DOUBT);
    gateway
        .write(&grant, charge)
        .answer_after(IN_DOUBT)
        .await?
        .replays(200, &found);
    Ok(())
}

async fn a_check_takes_no_other_calls_effect_for_proof(
    site: &Site,
    gateway: &Gateway,
    charge: &str,
) -> Result<()> {
    for (name, intent, first, why) in [
        ("failed", "one", Some(400), "has failed or was reopened"),
        ("reopened", "two", Some(200), "has failed or was reopened"),
        ("shared", charge, None, "all scopes of the job share"),
    ] {
        let scope = &format!("checked/{name}");
        let grant = site.grant(scope).await?;
        if let Some(status) = first {
            let write = gateway.write(&grant, intent).body("first");
            write.header("x-status", status).answer().await?.is(status);
        }
        if name == "reopened" {
            site.run(["reopen", scope, intent, "--note", "again"])
                .await?
                .exits(0, &[])?;
        }
        let caller = gateway.write(&grant, intent).header("x-hold", 1).start();
        let held = site.upstream.held(scope).await?;
        let key = held.request.headers("idempotency-key").concat();
        site.upstream.set_page(&format!("/charges/{key}"), 404, "");
        let found = format!(r#"{{"key":"{intent}"}}"#);
        site.upstream.set_page(
            &format!("/charges/{}", intent.replace(':', "%3A")),
            200,
            &found,
        );
        drop(held);
        let call = caller.await??.refuses(IN_DOUBT).json()["call"].take();
        let call = call.as_str().context("no call")?;
        eventually!(
            gateway
                .log()?
                .lines()
                .any(|line| line.contains(call) && line.contains(why))
        );
        gateway
            .write(&grant, intent)
            .answer()
            .await?
            .refuses(IN_DOUBT);
    }
    Ok(())
}

async fn a_check_by_reference_minds_calls_under_other_ids(
    site: &Site,
    gateway: &Gateway,
) -> Result<()> {
    let second = format!("task:{}:post:{}:2", "a".repeat(32), "b".repeat(16));
    site.upstream.set_page("/mails/own", 200, r#"{"id":"own"}"#);
    for (name, failed, intent, why) in [
        ("corrected", "own", "new", "has failed or was reopened"),
        ("repeated", "other", &second, "an equal call came before"),
        ("unrelated", "other", "new", "a check has resolved a doubt"),
    ] {
        let grant = site.grant(&format!("by-reference/{name}")).await?;
        let write = |intent, reference: &str, status: u16| {
            let write = gateway.write(&grant, intent).header("x-status", status);
            write.header("x-reference", reference).answer()
        };
        write("first", failed, 400).await?.is(400);
        let lost = write(intent, "own", 500).await?;
        let call = lost.header("epoch-call").context("no call")?;
        eventually!(
            gateway
                .log()?
                .lines()
                .any(|line| line.contains(call) && line.contains(why))
        );
    }
    Ok(())
}

async fn an_answer_that_the_api_keeps_does_not_stick(
    site: &Site,
    gateway: &Gateway,
    charge: &str,
) -> Result<()> {
    let grant = site.grant("kept").await?;
    let mut keys = BTreeSet::new();
    for status in [429, 500, 200] {
        let caller = gateway.write(&grant, charge).header("x-hold", 1).start();
        let held = site.upstream.held("kept").await?;
        keys.insert(held.request.headers("idempotency-key").concat());
        held.replay(status, "").await?;
        let answer = caller.await??;
        if let Some(call) = answer.header("epoch-call") {
            site.resolve(call, "--not-done").await?.exits(0, &[])?;
            site.run(["reopen", "kept", charge, "--note", "kept"])
                .await?
                .exits(0, &[])?;
        }
    }
    assert_eq!(keys.len(), 3, "{keys:?}");
    Ok(())
}
