//! Tests with a ledger that is new, restored or unreachable, and with a cluster that is down or
//! changes its keys.

use anyhow::{Context as _, Result};
use epoch_proto::v1;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run;
use epoch_tests::postgres::program;
use epoch_tests::{clock, eventually};
use rusqlite::Connection;
use tokio::process::Command;

use super::answer::{Call as _, NOT_FORWARDED, SUPERSEDED, UNCERTIFIED};
use super::site::{BY_PATH, Site};

/// Backs the ledger up, and restores the backup beside it. Returns the location of the copy.
async fn restored(site: &Site) -> Result<String> {
    let Some(postgres) = &site.postgres else {
        let copy = site.path("restored.db").display().to_string();
        Connection::open(&site.ledger)?.execute("VACUUM INTO ?1", [&copy])?;
        return Ok(copy);
    };
    let dump = run(Command::new(program("pg_dump")).arg(postgres.url("test", "db"))).await?;
    dump.exits(0, &[])?;
    let restore = format!(
        "CREATE DATABASE restored;\n\\connect restored\n{}",
        dump.stdout
    );
    postgres.sql("db", &restore).await?;
    Ok(postgres.url("gateway", "restored"))
}

on_both_ledgers!(a_restored_or_new_ledger_accepts_no_ended_grant);
async fn a_restored_or_new_ledger_accepts_no_ended_grant(mut site: Site) -> Result<()> {
    let gateway = site.gateway(BY_PATH).await?;
    let (replaced, kept) = (site.grant("replaced").await?, site.grant("kept").await?);
    for grant in [&replaced, &kept] {
        gateway.write(grant, "1").answer().await?.is(200);
    }
    let restored = restored(&site).await?;
    let (successor, released) = (
        site.successor(&replaced).await?,
        site.grant("released").await?,
    );
    gateway.write(&successor, "2").answer().await?.is(200);
    released.release(site.cluster.client(1)?).await?;
    drop(gateway);

    site.new_ledger("empty").await?;
    for ledger in [restored, site.ledger.clone()] {
        site.ledger = ledger;
        let gateway = site.gateway(BY_PATH).await?;
        for ended in [&replaced, &released] {
            gateway
                .write(ended, "3")
                .answer()
                .await?
                .refuses(SUPERSEDED);
        }
        for current in [&successor, &kept] {
            gateway.write(current, "4").answer().await?.is(200);
        }
    }
    assert_eq!(site.upstream.requests().len(), 7);
    site.unharmed()
}

on_both_ledgers!(fencing_needs_the_ledger_but_not_the_cluster);
async fn fencing_needs_the_ledger_but_not_the_cluster(mut site: Site) -> Result<()> {
    let unconfirmed = site.grant("unconfirmed").await?;
    site.new_ledger("later").await?;
    let settings = format!("{BY_PATH}trust_file = 'trust.json'");
    let gateway = site.gateway(&settings).await?;
    let old = site.grant("a").await?;
    gateway.write(&old, "1").answer().await?.is(200);
    // Wait for the next second, because a certificate's time is in whole seconds.
    let opened_s = clock::unix_ms() / 1_000;
    eventually!(clock::unix_ms() / 1_000 > opened_s);
    let new = site.successor(&old).await?;

    site.cluster.kill_all()?;
    let fences = async {
        gateway.write(&old, "2").answer().await?.is(200);
        gateway.write(&new, "3").answer().await?.is(200);
        Ok(gateway.write(&old, "4").answer().await?.refuses(SUPERSEDED))
    };
    let (_, from_before, _started_meanwhile) = tokio::try_join!(
        fences,
        gateway.write(&unconfirmed, "1").answer(),
        site.gateway(&settings)
    )?;
    from_before.refuses(NOT_FORWARDED);
    site.cluster.start_all().await?;
    gateway
        .write(&unconfirmed, "1")
        .answer_after(NOT_FORWARDED)
        .await?
        .is(200);

    let (_caller, held) = site.open_call(&gateway, &new).await?;
    let while_away = async {
        held.answer(201, "kept").await?;
        gateway
            .write(&new, "5")
            .answer()
            .await?
            .refuses(NOT_FORWARDED);
        gateway.get("read").answer().await?.is(200);
        anyhow::Ok(gateway.get(".epoch/healthz").answer().await?.is(200))
    };
    if let Some(postgres) = &site.postgres {
        let lock_out = "ALTER ROLE gateway NOLOGIN;
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'gateway'";
        eventually!(postgres.sql("db", lock_out).await?.is_empty());
        while_away.await?;
        eventually!(gateway.get(".epoch/readyz").answer().await?.status == 503);
        postgres.sql("db", "ALTER ROLE gateway LOGIN").await?;
    } else {
        let stalled = Connection::open(&site.ledger)?;
        stalled.execute_batch("BEGIN IMMEDIATE")?;
        while_away.await?;
    }
    assert_eq!(site.upstream.count("a"), 4);
    eventually!(gateway.write(&new, "5").answer().await?.status == 200);
    // The outcome that arrived while the ledger was unreachable is not lost.
    eventually!(gateway.write(&new, "open").answer().await?.text == "kept");
    assert_eq!(site.upstream.count("a"), 5);
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn gateways_on_either_ledger_follow_rotated_and_retired_keys() -> Result<()> {
    let ages = ["--key-max-age", "2s", "--bundle-lifetime", "1h"];
    let site = Site::of(Cluster::init_as(&ages)?).await?;
    let on_sqlite = site.gateway(BY_PATH).await?;
    let mut site = site.with_postgres().await?;
    let gateways = [on_sqlite, site.gateway(BY_PATH).await?];
    let (old, client) = (site.grant("old").await?, site.cluster.library_client()?);
    for gateway in &gateways {
        gateway.write(&old, "1").answer().await?.is(200);
    }
    let keys = async || anyhow::Ok(client.keys(v1::KeysRequest::default()).await?.keys);
    let old_keys = keys().await?;
    client.rotate_keys(v1::RotateRequest::default()).await?;
    eventually!(
        keys()
            .await?
            .iter()
            .filter(|key| key.state == "verifying")
            .count()
            == old_keys.len()
    );
    let new = site.grant("new").await?;
    for gateway in &gateways {
        gateway.write(&new, "1").answer().await?.is(200);
    }
    for key in old_keys {
        site.cluster
            .epochctl_ok(&["key", "retire", "--", &key.kid])
            .await?;
    }
    for gateway in &gateways {
        eventually!(gateway.write(&old, "1").answer().await?.reason() == Some(UNCERTIFIED.1));
        gateway.write(&new, "2").answer().await?.is(200);
    }
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_mere_writer_cannot_use_the_ledger() -> Result<()> {
    let mut site = Site::postgres().await?;
    let postgres = site.postgres.as_ref().context("no PostgreSQL")?;
    for (role, sql) in [
        ("app", "SELECT confirm_grant(NULL, NULL, NULL)"),
        ("app", "SELECT begin_call(NULL, NULL, NULL, NULL)"),
        ("app", "SELECT try_begin_call(NULL, NULL, NULL)"),
        ("app", "SELECT renew_call(NULL, NULL)"),
        ("app", "SELECT finish_call(NULL, NULL, NULL, NULL, NULL)"),
        (
            "app",
            "SELECT resend_call(NULL, NULL, NULL, NULL, NULL, NULL, NULL)",
        ),
        ("gateway", "SELECT decide_call(NULL, NULL, NULL, NULL)"),
        ("app", "TABLE calls"),
        ("gateway", "SELECT allow_gateway('app')"),
        ("gateway", "DELETE FROM call"),
        ("gateway", "DELETE FROM used_proof"),
    ] {
        let sql = format!("SET ROLE {role}; SET search_path = epoch_guard; {sql}");
        postgres
            .psql("db", &sql)
            .await?
            .exits(3, &["42501"])
            .context(sql)?;
    }
    site.ledger = postgres.url("app", "db");
    site.run("doubts").await?.exits(1, &["--gateway"])?;
    site.unharmed()
}

on_both_ledgers!(a_ledger_that_can_only_be_read_is_not_ready);
async fn a_ledger_that_can_only_be_read_is_not_ready(mut site: Site) -> Result<()> {
    let gateway = site.gateway(BY_PATH).await?;
    for (is_writable, status) in [(false, 503), (true, 200)] {
        let mut _lock = None;
        if let Some(postgres) = &site.postgres {
            let change = format!(
                "ALTER ROLE gateway SET default_transaction_read_only = {};
                SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'gateway'",
                !is_writable
            );
            postgres.sql("db", &change).await?;
        } else if !is_writable {
            let sqlite = Connection::open(&site.ledger)?;
            sqlite.execute_batch("BEGIN IMMEDIATE")?;
            _lock = Some(sqlite);
        }
        eventually!(gateway.get(".epoch/readyz").answer().await?.status == status);
        let gauge = format!("epoch_gateway_ready {}", u8::from(is_writable));
        eventually!(
            gateway
                .get(".epoch/metrics")
                .answer()
                .await?
                .text
                .contains(&gauge)
        );
    }
    site.unharmed()
}
