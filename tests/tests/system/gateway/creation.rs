//! This file tests that a ledger is always named, and that only `init` creates one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::Result;
use epoch_tests::command_line::run;
use tokio::process::Command;

use super::answer::{Call as _, NOT_FORWARDED};
use super::site::{BY_PATH, Site};

const STEP: &str = r#"(upgrade step "Name and create the ledger" in the changelog of 0.3.0)"#;
const FORMER_DEFAULT: &str = ".local/state/epoch-gateway/ledger.db";
/// The commands that need a ledger.
const COMMANDS: [&str; 3] = [
    "stdio --scope a -- touch started",
    "--scope a --listen 127.0.0.1:0 --upstream UPSTREAM",
    "doubts",
];

/// Asserts that no command runs with this `EPOCH_LEDGER`. An empty one counts as unset.
async fn assert_refused(site: &Site, ledger: &str, code: i32, texts: &[&str]) -> Result<()> {
    for arguments in COMMANDS {
        let mut command = site.without_ledger(arguments.replace("UPSTREAM", &site.upstream.url))?;
        run(command.env("EPOCH_LEDGER", ledger))
            .await?
            .exits(code, texts)?;
    }
    assert!(!site.path("started").exists());
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_host_without_the_ledger_starts_no_gateway_and_no_server() -> Result<()> {
    let mut site = Site::sqlite().await?;
    assert_refused(&site, "", 2, &["no ledger is named", STEP]).await?;
    site.put("empty.db", "")?;
    rusqlite::Connection::open(site.path("other.db"))?.execute_batch("CREATE TABLE own (a)")?;
    for ledger in ["volume/ledger.db", "empty.db", "other.db"] {
        assert_refused(&site, ledger, 1, &[ledger, STEP]).await?;
    }
    assert!(!site.path(".local").exists() && !site.path("volume").exists());

    let init =
        async |ledger: &str| run(&mut site.without_ledger(["init", "--ledger", ledger])?).await;
    for ledger in ["volume/ledger.db", "empty.db", "other.db"] {
        init(ledger).await?.exits(0, &[])?;
        init(ledger).await?.exits(1, &["exists already"])?;
        let mut doubts = site.without_ledger(["doubts", "--ledger", ledger])?;
        run(&mut doubts).await?.exits(0, &[])?;
    }
    for (path, mode) in [
        ("volume", 0o700),
        ("volume/ledger.db", 0o600),
        ("empty.db", 0o600),
    ] {
        assert_eq!(
            site.path(path).metadata()?.permissions().mode() & 0o777,
            mode
        );
    }
    let url = "postgresql://gateway@db.invalid/db";
    init(url).await?.exits(2, &["epochctl guard install"])?;
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_ledger_at_the_former_default_path_is_pointed_out_and_opens_whole() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let former = site.path(FORMER_DEFAULT);
    fs::create_dir_all(former.with_file_name(""))?;
    rusqlite::Connection::open(&former)?
        .execute_batch(include_str!("../../../samples/ledger-1.sql"))?;
    let advice = format!("give --ledger {former:?}");
    assert_refused(&site, "", 2, &[&advice]).await?;
    assert_refused(&site, "missing.db", 1, &[&advice]).await?;
    site.ledger = format!("~/{FORMER_DEFAULT}");
    assert_eq!(site.call("doubt").await?["state"], "in_doubt");
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_lost_ledger_stops_the_gateway_until_its_operator_creates_another() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let grant = site.grant("a").await?;
    site.new_ledger("volume/ledger.db").await?;
    for (round, damage) in (1..).zip(["rm -r volume", ": > volume/ledger.db"]) {
        let mut gateway = site.gateway(BY_PATH).await?;
        gateway.write(&grant, "1").answer().await?.is(200);
        let mut shell = Command::new("sh");
        run(shell.args(["-c", damage]).current_dir(site.path("")))
            .await?
            .exits(0, &[])?;
        let repeated = gateway.write(&grant, "1").answer().await?;
        repeated.refuses(NOT_FORWARDED);
        gateway.process.kill().await?;
        assert_refused(&site, &site.ledger, 1, &["restore it"]).await?;
        assert_eq!(site.upstream.count("a"), round);

        let log = site.path("volume/ledger.db-wal");
        if log.exists() {
            site.run("init").await?.exits(1, &["ledger.db-wal"])?;
            fs::remove_file(log)?;
        }
        site.run("init").await?.exits(0, &[])?;
    }
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_worker_and_no_command_line_has_the_ledgers_role() -> Result<()> {
    let mut site = Site::postgres().await?;
    let (url, step) = (site.ledger.clone(), "Keep the ledger away from workers");
    site.put("wrapper.toml", &format!("scope = 'a'\nledger = '{url}'"))?;
    let wrapper = |flags: &str| site.without_ledger(format!("stdio {flags} -- touch started"));
    for command in [
        wrapper("--scope a")?.env("EPOCH_LEDGER", &url),
        &mut wrapper(&format!("--scope a --ledger {url}"))?,
        wrapper("--config wrapper.toml")?.env("EPOCH_CERT_FILE", "certificate"),
        wrapper("--config wrapper.toml")?.env("EPOCH_LEASE_FILE", "lease"),
    ] {
        run(command).await?.exits(2, &[step])?;
    }
    assert!(!site.path("started").exists());
    run(&mut wrapper("--config wrapper.toml")?)
        .await?
        .exits(0, &[])?;
    assert!(site.path("started").exists());

    // A database without a guard is no ledger either.
    let (server, _) = url.rsplit_once('/').unwrap_or_default();
    site.ledger = format!("{server}/postgres");
    run(&mut site.configured(BY_PATH)?)
        .await?
        .exits(1, &["epochctl guard install"])?;
    for ledger in [
        url.replace('@', ":secret@"),
        format!("{url}?password=secret"),
    ] {
        site.ledger = ledger;
        let output = run(&mut site.configured(BY_PATH)?).await?;
        output.exits(2, &["has a password", step])?;
        assert!(!output.stderr.contains("secret"));
    }
    site.unharmed()
}
