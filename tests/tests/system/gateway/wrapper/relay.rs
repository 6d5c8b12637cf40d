//! This file tests agents that hold only a certificate, and reach their wrapper through a relay.

use std::fs;
use std::process::Stdio;

use anyhow::Result;
use epoch_tests::command_line::{Subprocess, run};
use epoch_tests::eventually;
use serde_json::json;

use super::harness::{self, SCOPE, STDIO, Wrapper, is_running, reason, relay, tool};
use super::{LOST, assert_recorded, revoke};
use crate::gateway::site::Site;

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn relays_on_two_hosts_send_one_mail_and_no_late_one() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let grant = site.grant(SCOPE).await?;
    site.put("old", &grant.certificate)?;
    let mut old = Wrapper::start(&site, relay(&site, "--certificate-file old", STDIO)?).await?;
    old.round_trip(&tool("send")).await?;

    let mut new = Wrapper::start(&site, relay(&site, "--certificate-file new", STDIO)?).await?;
    assert_eq!(
        reason(&new.ask(&tool("look")).await?),
        "CERTIFICATE_INVALID"
    );
    site.put("new", &site.successor(&grant).await?.certificate)?;
    new.round_trip(&tool("look")).await?;
    assert_eq!(reason(&old.ask(&tool("late")).await?), "EPOCH_SUPERSEDED");
    let replay = new.ask(&tool("send")).await?;
    assert_eq!(replay["result"]["_meta"]["epochd/replayed"], true);
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_revoke_kills_the_relay_and_lets_its_call_end() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let run = harness::run_of(&site, &[SCOPE], relay(&site, "", STDIO)?)?;
    let mut wrapper = Wrapper::start(&site, run).await?;
    let call = wrapper.forward(&tool("send")).await?;
    let agent = harness::agent_id(&site)?;
    revoke(&site).await?;
    eventually!(!is_running(agent));
    wrapper.finish(&call).await?;
    assert_eq!(wrapper.exited().await?.code(), LOST);
    assert_recorded(&site).await?;
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_relay_sends_nothing_to_a_bare_server() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("certificate", "secret")?;
    site.put("calls", &format!("{}\n", tool("send")))?;
    let answer = json!({"id": "epochd/lend", "result": {}});
    let server = format!("echo '{answer}'; cat >received; touch ended");
    let mut command = site.without_ledger("relay --certificate-file certificate -- sh -c")?;
    command.stdin(fs::File::open(site.path("calls"))?);
    let output = Subprocess::spawn(command.arg(server).stderr(Stdio::piped()))?.output();
    output.await?.exits(1, &["does not lead to"])?;
    eventually!(site.path("ended").exists());
    let received = fs::read_to_string(site.path("received"))?;
    assert!(!received.contains("secret") && !received.contains("tools/call"));
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_wrapped_server_inherits_none_of_epochds_variables() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let mut command = site.command("stdio --scope a")?;
    for name in
        "EPOCHCTL_DATABASE EPOCHCTL_SESSION EPOCHD_TICKET EPOCH_SCOPE EPOCH EPOCHS".split(' ')
    {
        command.env(name, "value");
    }
    let server = command.args(["--", "sh", "-c", "env >inherited"]);
    run(server).await?.exits(0, &[])?;
    let inherited = fs::read_to_string(site.path("inherited"))?;
    let ours = inherited.lines().filter(|line| line.starts_with("EPOCH"));
    assert_eq!(ours.collect::<Vec<_>>(), ["EPOCHS=value"]);
    site.unharmed()
}
