//! This file tests the runbook's remedies for a gateway that has trouble with its cluster.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::{clock, eventually};
use serde_json::Value;

use super::answer::{Call as _, NOT_FORWARDED, UNCERTIFIED};
use super::site::{BY_PATH, Site};

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn only_a_gateway_that_the_cluster_does_not_know_is_denied_at_its_start() -> Result<()> {
    let mut site = Site::sqlite().await?;
    for line in [
        "token add ops --label only --out ops.token",
        "token add gateway --label only --out gateway.token",
        "grant ops --all --verbs operate --token-file ops.token",
        "grant gateway --prefix a --verbs read --token-file ops.token",
    ] {
        permission(&site, line).await?;
    }
    let settings = format!("{BY_PATH}token_file = 'gateway.token'");
    let known = site.gateway(&settings).await?;
    let unknown = site.gateway(BY_PATH).await?;
    let warning = "the cluster does not know this gateway";
    eventually!(unknown.log()?.contains(warning));
    assert!(!known.log()?.contains(warning));

    let audit = epochctl(&site, "audit --denials -o json --token-file ops.token").await?;
    let audit: Value = audit.parse()?;
    let denials = audit["records"].as_array().context("no denials")?;
    assert!(
        denials
            .iter()
            .all(|denial| denial["principal"] != "gateway"),
        "{audit}"
    );
    site.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_gateway_forwards_once_its_pin_and_its_endpoints_are_right() -> Result<()> {
        let mut site = Site::sqlite().await?;
        let mut other = Cluster::init_nodes(1, &[])?;
        let grant = site.grant("a").await?;
        for mistake in [
            format!("--endpoints=127.0.0.1:{}", site.port()?),
            format!("--pin={}", other.pin()?),
        ] {
            let mut command = site.configured(BY_PATH)?;
            command.arg(mistake);
            let gateway = site.start(command).await?;
            let refusal = gateway.write(&grant, "1").answer().await?;
            ensure!(refusal.refuses(NOT_FORWARDED).text.contains("bundle"));
            assert_eq!(gateway.get(".epoch/readyz").answer().await?.status, 503);
        }
        assert_eq!(site.upstream.count("a"), 0);
        let gateway = site.gateway(BY_PATH).await?;
        gateway.write(&grant, "1").answer().await?.is(200);
        other.unharmed()?;
        site.unharmed()
    }

    #[tokio::test]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_gateway_forwards_once_its_token_may_read() -> Result<()> {
        let mut site = Site::sqlite().await?;
        // A gateway asks the cluster about a grant from before its ledger was opened.
        let grant = site.grant("a").await?;
        for line in [
            "token add ops --label only --out ops.token",
            "token add gateway --label only --out gateway.token",
            "grant ops --all --verbs operate --token-file ops.token",
        ] {
            permission(&site, line).await?;
        }
        let settings = format!("{BY_PATH}token_file = 'gateway.token'");
        let gateway = site.gateway(&settings).await?;
        let refusal = gateway.write(&grant, "1").answer().await?;
        ensure!(refusal.text.contains("read"), "{refusal:?}");
        refusal.refuses(NOT_FORWARDED);

        let grant_read = "grant gateway --prefix a --verbs read --token-file ops.token";
        permission(&site, grant_read).await?;
        let write = gateway.write(&grant, "1");
        write.answer_after(NOT_FORWARDED).await?.is(200);
        assert_eq!(site.upstream.count("a"), 1);
        site.unharmed()
    }

    #[tokio::test]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn gateways_accept_far_epochs_after_a_statement() -> Result<()> {
        const DAY_MS: u64 = 86_400_000;
        let mut cluster = Cluster::init_single_as(&["--key-max-age=2s"])?;
        cluster.make_bendable()?;
        let site = Site::of(cluster).await?;
        let on_sqlite = site.gateway(BY_PATH).await?;
        let mut site = site.with_postgres().await?;
        let gateways = [on_sqlite, site.gateway(BY_PATH).await?];
        let grant = async || site.grant(&uuid::Uuid::new_v4().to_string()).await;
        site.cluster.bend(1, (3 * DAY_MS).cast_signed())?;
        let far_ms = clock::unix_ms() + 2 * DAY_MS;
        eventually!(epoch_core::epoch_time::ms_of(grant().await?.epoch) > far_ms);
        site.cluster.bend(1, 0)?;
        eventually!(site.cluster.client(1)?.cluster().await?["clock"]["poisoned"] == true);

        state(&site, "clock --for 3d").await?;
        let far = epoch_tests::wait::until("a scope is granted", grant).await?;
        for gateway in &gateways {
            let refusal = gateway.write(&far, "1").answer().await?;
            refusal.refuses(UNCERTIFIED);
        }
        state(&site, "max-future --ahead 3d --for 3d").await?;
        for gateway in &gateways {
            eventually!(gateway.write(&far, "1").answer().await?.status == 200);
        }
        site.unharmed()
    }
}

/// Runs `epochctl` in the site's folder, and returns its output.
async fn epochctl(site: &Site, line: &str) -> Result<String> {
    let endpoints = site.cluster.endpoints();
    let mut command = epoch_tests::command_line::epochctl(&endpoints, line.split(' '))?;
    let output = epoch_tests::command_line::run(command.current_dir(site.path(""))).await?;
    output.exits(0, &[]).map(|()| output.stdout)
}

async fn permission(site: &Site, line: &str) -> Result<()> {
    epochctl(site, &format!("permission {line}"))
        .await
        .map(drop)
}

async fn state(site: &Site, statement: &str) -> Result<()> {
    let make = format!("statement make {statement} --root root-key.json");
    fs::write(site.path("statement.jwt"), epochctl(site, &make).await?)?;
    epochctl(site, "statement put @statement.jwt")
        .await
        .map(drop)
}
