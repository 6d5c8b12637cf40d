//! This file tests the gateway's settings, reloading, draining, health checks and metrics.

use std::fs;

use anyhow::Result;
use epoch_tests::command_line::run;
use epoch_tests::{eventually, wait};
use rustix::process::Signal;
use tokio::net::TcpStream;

use super::answer::{Call as _, IN_DOUBT, UNCERTIFIED};
use super::site::{BY_PATH, Site};

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn flags_make_one_route_and_metrics_count_its_requests() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let (upstream, pin) = (&site.upstream.url, site.cluster.pin()?);
    let flags = format!("--listen 127.0.0.1:0 --upstream {upstream}/v2 --scope a --pin {pin}");
    let mut command = site.command(flags)?;
    command.env_remove("EPOCH_PIN");
    let (gateway, grant) = (site.ready(command).await?, site.grant("a").await?);
    gateway.get(".epoch/healthz").answer().await?.is(200);
    gateway.get("a").answer().await?.is(200);
    gateway.post("a").answer().await?.refuses(UNCERTIFIED);
    gateway.write(&grant, "1").answer().await?.is(200);
    gateway
        .write(&grant, "2")
        .header("x-status", 500)
        .answer()
        .await?;
    for line in [
        "reads_total 1",
        "writes_total{result=\"done\"} 1",
        "writes_total{result=\"in_doubt\"} 1",
        "refusals_total{reason=\"CERTIFICATE_INVALID\"} 1",
        "upstream_seconds_count 2",
        "calls_in_doubt 1",
    ] {
        wait::until(line, async || {
            let metrics = gateway.get(".epoch/metrics").answer().await?.text;
            anyhow::ensure!(
                metrics.contains(&format!("\nepoch_gateway_{line}\n")),
                metrics
            );
            Ok(())
        })
        .await?;
    }
    assert_eq!(
        (site.upstream.count("v2/a"), site.upstream.requests().len()),
        (3, 3)
    );

    for demand in ["audience = 'mail'", "signatures = 2"] {
        let strict = site.gateway(&format!("{BY_PATH}{demand}")).await?;
        strict
            .write(&grant, "3")
            .answer()
            .await?
            .refuses(UNCERTIFIED);
    }
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_file_with_bom_and_crlf_is_reloaded_unless_it_is_wrong() -> Result<()> {
    let mut site = Site::sqlite().await?;
    fs::create_dir(site.path("etc"))?;
    site.put("etc/headers", "\u{feff}X-Key: beside the file\r\n")?;
    let configure = |route: &str| {
        let upstream = &site.upstream.url;
        let file = format!(
            "\u{feff}upstream = '{upstream}'\nheader_file = 'headers'\n[[route]]\n{route}\n"
        );
        site.put("etc/gateway.toml", &file.replace('\n', "\r\n"))
    };
    configure("path = '/a'\nscope = 'a'")?;
    let gateway = site
        .ready(site.command("--config etc/gateway.toml --listen 127.0.0.1:0")?)
        .await?;
    let (a, b) = (site.grant("a").await?, site.grant("b").await?);
    let (caller, held) = site.open_call(&gateway, &a).await?;
    assert_eq!(held.request.headers("x-key"), ["beside the file"]);
    let unrouted = (403, "PERMISSION_DENIED");
    gateway.write(&b, "1").answer().await?.refuses(unrouted);

    configure("path = '/b'\nscope = 'b'")?;
    gateway.signal(Signal::HUP)?;
    gateway.write(&b, "1").answer_after(unrouted).await?.is(200);
    gateway.write(&a, "1").answer().await?.refuses(unrouted);
    held.answer(200, "").await?;
    caller.await??.is(200);

    configure("misspelled = 'a'")?;
    gateway.signal(Signal::HUP)?;
    eventually!(gateway.log()?.contains("misspelled"));
    gateway.write(&b, "2").answer().await?.is(200);
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_reload_fails_if_a_flag_hides_the_files_new_pin() -> Result<()> {
    let site = Site::sqlite().await?;
    let (upstream, mut pin) = (&site.upstream.url, site.cluster.pin()?);
    let flags = format!("--listen 127.0.0.1:0 --upstream {upstream} --scope a --pin {pin}");
    site.put("gateway.toml", &format!("pin = '{pin}'"))?;
    let gateway = site
        .ready(site.command(format!("--config gateway.toml {flags}"))?)
        .await?;
    pin.root = epoch_tests::cluster::Cluster::init()?.pin()?.root;
    site.put("gateway.toml", &format!("pin = '{pin}'"))?;
    gateway.signal(Signal::HUP)?;
    eventually!(gateway.log()?.contains("--pin overrides"));
    assert!(!gateway.log()?.contains("the settings are reloaded"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn sigterm_waits_until_each_call_has_ended_or_timed_out() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let hasty = "route = [{ path = '/hangs', scope = 'hangs', timeout = '1s' }]";
    let mut gateway = site.gateway(&format!("{BY_PATH}{hasty}")).await?;
    let left = site.grant("left").await?;
    let (leaver, abandoned) = site.open_call(&gateway, &left).await?;
    leaver.abort();
    let (caller, held) = site.open_call(&gateway, &site.grant("ends").await?).await?;
    let (hanging, _never) = site
        .open_call(&gateway, &site.grant("hangs").await?)
        .await?;
    gateway.signal(Signal::TERM)?;
    eventually!(TcpStream::connect(&gateway.address).await.is_err());
    held.answer(200, "").await?;
    caller.await??.is(200);
    hanging.await??.refuses(IN_DOUBT);
    assert_eq!(site.call("hangs").await?["state"], "in_doubt");
    abandoned.answer(201, "kept").await?;
    assert!(
        wait::bounded("it exits", gateway.process.wait())
            .await??
            .success()
    );

    gateway.restart().await?;
    gateway
        .write(&left, "open")
        .answer()
        .await?
        .replays(201, "kept");
    assert_eq!(site.list("doubts --all").await?.len(), 1);
    site.resolve(&uuid::Uuid::nil().to_string(), "--done")
        .await?
        .exits(1, &[])?;
    site.unharmed()
}

/// Each case has the settings file, the flags, and what the error must name. The gateway's unit
/// tests cover the other messages.
#[rustfmt::skip]
const WRONG_SETTINGS: &[(&str, &str, &str)] = &[
    ("scoep = 'a'", "", "scoep"),
    ("scope = 'a'", "--methods POTS", "POTS"),
    ("scope = 'a'", "--pin nonsense", "nonsense"),
    ("scope = 'a'", "--listen 0.0.0.0:0", "plaintext"),
];

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn wrong_settings_are_named_and_exit_with_2() -> Result<()> {
    let mut site = Site::sqlite().await?;
    for case @ (file, flags, cause) in WRONG_SETTINGS {
        let output = run(site.configured(file)?.args(flags.split_whitespace())).await;
        let named = output.and_then(|output| output.exits(2, &[cause]));
        assert!(named.is_ok(), "{case:?}: {named:?}");
    }
    for (arguments, cause) in [
        ("--config missing.toml", "missing.toml"),
        ("stdio --scope a", "SERVER"),
    ] {
        site.run(arguments).await?.exits(2, &[cause])?;
    }
    run(site.configured(BY_PATH)?.env_remove("EPOCH_PIN"))
        .await?
        .exits(2, &["pin"])?;
    site.ledger = "$HOME.db".to_owned();
    site.run("doubts").await?.exits(2, &["not expanded"])?;
    // A mistyped ledger must be an error, because an empty list would suggest that nothing is in
    // doubt.
    site.ledger = "mistyped.db".to_owned();
    site.run("doubts").await?.exits(1, &["mistyped.db"])?;
    site.unharmed()
}
