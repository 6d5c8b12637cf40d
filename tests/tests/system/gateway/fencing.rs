//! This file tests the gateway's checks of fence, intent and revision, and how writes and barriers
//! wait for open calls.

use anyhow::Result;
use epoch_tests::cluster::text;
use futures::future::try_join_all;
use serde_json::json;

use super::answer::{Call as _, IN_FLIGHT, SUPERSEDED, UNCERTIFIED};
use super::credentials;
use super::process::Gateway;
use super::site::{BY_PATH, Site};

const MISMATCH: (u16, &str) = (412, "REVISION_MISMATCH");

on_both_ledgers!(two_gateways_share_fences_intents_revisions_and_proofs);
async fn two_gateways_share_fences_intents_revisions_and_proofs(mut site: Site) -> Result<()> {
    let refusing = &site.gateway(BY_PATH).await?;
    let waiting = &site.gateway("scope = '{path}'\nwait = '50s'").await?;
    a_late_write_is_refused_and_listed(&site, refusing, waiting).await?;
    nothing_overtakes_an_open_call(&site, refusing, waiting).await?;
    an_intent_is_forwarded_once(&site, refusing, waiting).await?;
    one_write_wins_a_revision(&site, refusing, waiting).await?;
    a_revocation_is_only_a_barrier(&site, refusing).await?;
    credentials::a_proof_works_once_and_only_for_the_holder(&site).await?;
    site.unharmed()
}

async fn a_late_write_is_refused_and_listed(
    site: &Site,
    one: &Gateway,
    other: &Gateway,
) -> Result<()> {
    let old = site.grant("late").await?;
    let first = one.write(&old, "first").answer().await?.is(200);
    let new = site.successor(&old).await?;
    other
        .write(&new, "first")
        .answer()
        .await?
        .replays(200, &first.text);
    one.barrier(&old).answer().await?.refuses(SUPERSEDED);
    for (intent, is_recorded) in [("first", true), ("second", false)] {
        let refusal = one.write(&old, intent).answer().await?.refuses(SUPERSEDED);
        assert_eq!(refusal.json()["intent_recorded"], is_recorded);
    }
    assert_eq!(site.upstream.count("late"), 1);

    epoch_tests::eventually!(site.list("refusals").await?.len() == 3);
    let listed = site.list("refusals --limit 2").await?;
    assert_eq!(listed.len(), 2);
    for (limit, is_cut) in [(2, true), (3, false)] {
        let output = site.run(format!("refusals --limit {limit}")).await?;
        assert_eq!(output.stderr.contains("cut at --limit"), is_cut);
    }
    for (it, intent) in listed.iter().zip(["second", "first"]) {
        let found =
            ["operation", "scope", "reason", "holder", "epoch", "intent"].map(|key| &it[key]);
        assert_eq!(
            json!(found),
            json!([
                "POST /late",
                "late",
                SUPERSEDED.1,
                "holder",
                old.epoch,
                intent
            ])
        );
        assert!(it["at_ms"].is_u64() && it["message"].is_string(), "{it}");
    }
    assert!(site.run("refusals").await?.stdout.contains(SUPERSEDED.1));
    let history = ["history", "late", "--database", &site.ledger];
    let story = site.cluster.epochctl_ok(&history).await?;
    assert_eq!(story.matches(SUPERSEDED.1).count(), 3, "{story}");
    Ok(())
}

async fn nothing_overtakes_an_open_call(
    site: &Site,
    refusing: &Gateway,
    waiting: &Gateway,
) -> Result<()> {
    for scope in ["write", "barrier"] {
        let old = site.grant(scope).await?;
        let (caller, held) = site.open_call(refusing, &old).await?;
        let new = site.successor(&old).await?;
        let request = |gateway: &Gateway| match scope {
            "write" => gateway.write(&new, "next"),
            _ => gateway.barrier(&new),
        };
        let waiter = request(waiting).start();
        // The new holder's request raises the fence at once, although it still has to wait for the
        // open call.
        let late = refusing.write(&old, "open").answer_after(IN_FLIGHT);
        late.await?.refuses(SUPERSEDED);
        let refusal = request(refusing).answer().await?.refuses(IN_FLIGHT);
        assert_eq!(
            refusal.header("epoch-call"),
            held.request.header("epoch-call")
        );
        let in_flight = site
            .resolve(text(&refusal.json(), "call")?, "--not-done")
            .await?;
        in_flight.exits(1, &[])?;
        assert!(!waiter.is_finished());
        assert_eq!(site.upstream.count(scope), 1);

        held.answer(200, "").await?;
        caller.await??.is(200);
        let answer = waiter.await??.is(200);
        if scope == "write" {
            assert_eq!(answer.header("epoch-revision"), Some("2"));
        } else {
            let found =
                ["scope", "epoch", "raised", "revision"].map(|key| answer.json()[key].take());
            assert_eq!(json!(found), json!([scope, new.epoch, true, 1]));
            assert_eq!(request(waiting).answer().await?.json()["raised"], false);
        }
    }
    Ok(())
}

async fn an_intent_is_forwarded_once(
    site: &Site,
    other: &Gateway,
    waiting: &Gateway,
) -> Result<()> {
    let grant = site.grant("once").await?;
    let racers = [other, waiting].repeat(4).into_iter();
    let answers =
        try_join_all(racers.map(|it| it.write(&grant, "1").answer_after(IN_FLIGHT))).await?;
    for it in &answers {
        assert_eq!((it.status, &it.text), (200, &answers[0].text));
        assert_eq!(it.header("content-type"), Some("application/json"));
        assert_eq!(it.header("epoch-revision"), Some("1"));
    }
    let again = || other.write(&grant, "1");
    for changed in [again().body("other"), again().query(&[("a", 1)])] {
        changed.answer().await?.refuses((422, "INTENT_REUSED"));
    }
    assert_eq!(site.upstream.count("once"), 1);
    assert_eq!(site.upstream.last()?.headers("idempotency-key"), ["1"]);
    for _without_a_key in 0..2 {
        other.post_as(&grant, "once").answer().await?.is(200);
    }

    let large = "x".repeat(200_000);
    site.upstream.set_page("/once", 200, &large);
    assert!(other.write(&grant, "large").answer().await?.is(200).text == large);
    other
        .write(&grant, "large")
        .answer_after(IN_FLIGHT)
        .await?
        .replays_without_outcome();
    assert_eq!(site.upstream.count("once"), 4);
    Ok(())
}

async fn one_write_wins_a_revision(
    site: &Site,
    refusing: &Gateway,
    waiting: &Gateway,
) -> Result<()> {
    let grant = site.grant("revision").await?;
    let write = |gateway: &Gateway, intent: &str, revision: u64| {
        gateway
            .write(&grant, intent)
            .header("epoch-expected-revision", revision)
    };
    let first = write(refusing, "first", 0).answer().await?.is(200);
    write(refusing, "first", 0)
        .answer()
        .await?
        .replays(200, &first.text);
    write(refusing, "stale", 0)
        .answer()
        .await?
        .refuses(MISMATCH);

    let (_caller, held) = site.open_call(refusing, &grant).await?;
    let waiter = write(waiting, "waits", 1).start();
    write(refusing, "behind", 1)
        .answer()
        .await?
        .refuses(IN_FLIGHT);
    held.answer(200, "").await?;
    waiter.await??.refuses(MISMATCH);

    let racers = [refusing, waiting].repeat(4).into_iter().enumerate();
    let racers = racers.map(|(n, it)| write(it, &n.to_string(), 2).answer_after(IN_FLIGHT));
    let answers = try_join_all(racers).await?;
    let losers = answers.iter().filter(|it| it.reason() == Some(MISMATCH.1));
    assert_eq!((losers.count(), site.upstream.count("revision")), (7, 3));
    Ok(())
}

async fn a_revocation_is_only_a_barrier(site: &Site, gateway: &Gateway) -> Result<()> {
    let old = site.grant("revoked").await?;
    gateway.write(&old, "1").answer().await?.is(200);
    let revoked = site
        .cluster
        .epochctl(&["revoke", "revoked", "-o", "json"])
        .await?;
    let mut revocation = old.clone();
    revocation.certificate = text(&revoked.json()?, "certificate")?.to_owned();
    gateway.barrier(&revocation).answer().await?.is(200);
    gateway.write(&old, "2").answer().await?.refuses(SUPERSEDED);
    gateway
        .write(&revocation, "3")
        .answer()
        .await?
        .refuses(UNCERTIFIED);
    assert_eq!(site.upstream.count("revoked"), 1);
    Ok(())
}
