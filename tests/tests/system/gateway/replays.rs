//! This file tests when a gateway replays a stored answer.

use anyhow::Result;

use super::answer::{Call as _, IN_DOUBT, REUSED, SUPERSEDED};
use super::process::Gateway;
use super::site::{BY_PATH, Site};
use super::upstream::Upstream;

on_both_ledgers!(only_a_retry_is_replayed);
async fn only_a_retry_is_replayed(mut site: Site) -> Result<()> {
    a_replay_needs_the_same_upstream_and_party(&site).await?;
    settings_name_the_upstream_and_the_party(&site).await?;
    site.unharmed()
}

async fn before_another_api(site: &Site, settings: &str) -> Result<(Gateway, Upstream)> {
    let api = Upstream::start(0, None).await?;
    let mut command = site.configured(settings)?;
    command.args(["--upstream", &api.url]);
    Ok((site.ready(command).await?, api))
}

async fn a_replay_needs_the_same_upstream_and_party(site: &Site) -> Result<()> {
    let one = site.gateway(BY_PATH).await?;
    let (other, other_api) = before_another_api(site, BY_PATH).await?;
    let grant = site.grant("twins").await?;
    let write = || one.write(&grant, "1");
    let first = write().answer().await?.is(200);
    for twin in [
        other.write(&grant, "1"),
        write().bearer_auth("b"),
        write().header("stripe-account", "b"),
    ] {
        let refusal = twin.answer().await?.refuses(REUSED);
        assert!(refusal.text.contains("another upstream"), "{refusal:?}");
    }
    write()
        .header("x-request-id", 2)
        .answer()
        .await?
        .replays(200, &first.text);
    other.write(&grant, "2").body("1").answer().await?.is(200);
    assert_eq!(
        (site.upstream.count("twins"), other_api.count("twins")),
        (1, 1)
    );

    // Repeating a call in doubt with a renewed token is refused too.
    one.write(&grant, "3")
        .header("x-status", 500)
        .answer()
        .await?;
    one.write(&grant, "4")
        .body("3")
        .bearer_auth("b")
        .answer()
        .await?
        .refuses(IN_DOUBT);

    one.barrier(&site.successor(&grant).await?).answer().await?;
    for (gateway, took_effect) in [(&one, true), (&other, false)] {
        let late = gateway
            .write(&grant, "1")
            .answer()
            .await?
            .refuses(SUPERSEDED);
        assert_eq!(late.json()["intent_recorded"], took_effect);
    }
    Ok(())
}

async fn settings_name_the_upstream_and_the_party(site: &Site) -> Result<()> {
    let settings = format!("{BY_PATH}upstream_name = 'mail'\nparty = 'X-Mandant'");
    let one = site.gateway(&settings).await?;
    let (moved, _api) = before_another_api(site, &settings).await?;
    let grant = site.grant("named").await?;
    let first = one
        .write(&grant, "1")
        .bearer_auth("old")
        .answer()
        .await?
        .is(200);
    moved
        .write(&grant, "1")
        .bearer_auth("new")
        .answer()
        .await?
        .replays(200, &first.text);
    one.write(&grant, "1")
        .header("x-mandant", 2)
        .answer()
        .await?
        .refuses(REUSED);
    Ok(())
}
