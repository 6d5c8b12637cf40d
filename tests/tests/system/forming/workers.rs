//! This file tests what `form` lets workers do, and what a scraper learns of an empty node.

use std::fs;

use anyhow::{Result, ensure};

use super::Hosts;

/// Whether the token in `file` lets the principal `wide` acquire `scope`.
async fn acquires(hosts: &Hosts, file: &str, scope: &str) -> Result<bool> {
    let line = format!(
        "--ca keys/client-ca.pem --token-file {file} run {scope} --holder wide --ttl 1m -- true"
    );
    let output = hosts.ctl(&line).await?;
    let is_granted = output.code == Some(0);
    ensure!(
        is_granted || output.stderr.contains("PERMISSION_DENIED"),
        "{output:?}"
    );
    Ok(is_granted)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_narrowed_worker_loses_the_other_scopes_until_it_is_widened_again() -> Result<()> {
    const TOKEN: &str = "keys/worker-wide.token";
    let hosts = Hosts::waiting(1).await?;
    for _round in 0..2 {
        hosts.formed("--worker wide=*").await?;
        ensure!(acquires(&hosts, TOKEN, "payroll").await?);
        hosts.formed("--worker wide=jobs/").await?;
        ensure!(!acquires(&hosts, TOKEN, "payroll").await?);
        ensure!(acquires(&hosts, TOKEN, "jobs/a").await?);
    }
    assert_eq!(hosts.formed("--worker wide=jobs/").await?["changed"], false);

    // A restore can bring the wide permission back, without the narrow one. The verbs that an
    // operator gave must stay.
    hosts
        .operate("permission revoke wide --prefix jobs/")
        .await?;
    hosts
        .operate("permission grant wide --all --verbs acquire,read,revoke")
        .await?;
    hosts
        .operate("permission grant wide --prefix mail/ --verbs acquire")
        .await?;
    let repeat = hosts.form("--worker wide=jobs/").await?;
    repeat.exits(0, &["took back", "may also acquire", "mail/"])?;
    ensure!(!acquires(&hosts, TOKEN, "payroll").await?);
    ensure!(acquires(&hosts, TOKEN, "mail/a").await?);
    ensure!(acquires(&hosts, TOKEN, "jobs/a").await?);
    let own = format!("whoami --ca keys/client-ca.pem --token-file {TOKEN}");
    ensure!(hosts.ctl(&own).await?.stdout.contains("revoke"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_worker_whose_token_the_store_has_lost_gets_another_and_keeps_the_first() -> Result<()> {
    let hosts = Hosts::waiting(1).await?;
    hosts.formed("--worker wide=*").await?;
    let token = hosts.keys().join("worker-wide.token");
    fs::rename(token, hosts.local.path().join("old.token"))?;
    for entry in hosts.entries()? {
        if entry.starts_with("formation-fact") {
            fs::remove_file(hosts.keys().join(entry))?;
        }
    }
    hosts.formed("--worker wide=*").await?;
    ensure!(acquires(&hosts, "old.token", "a").await?);
    ensure!(acquires(&hosts, "keys/worker-wide.token", "a").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_scraper_without_a_ca_or_a_token_tells_a_waiting_node_from_a_member() -> Result<()> {
    let hosts = Hosts::waiting(1).await?;
    let [.., admin] = hosts.local.addresses(1)?;
    let request = || {
        let client = reqwest::Client::builder().no_proxy();
        let client = client.tls_danger_accept_invalid_certs(true).build()?;
        anyhow::Ok(client.get(format!("https://{admin}/metrics/waiting")))
    };
    let of_foreign_page = request()?.header("origin", "null").send().await?;
    assert_eq!(of_foreign_page.status(), 403);
    let scrape = async || {
        let answer = request()?.send().await?;
        anyhow::Ok(answer.error_for_status()?.text().await?)
    };
    ensure!(scrape().await?.ends_with("epochd_waiting 1\n"));
    hosts.formed("").await?;
    assert_eq!(scrape().await?, "");
    Ok(())
}
