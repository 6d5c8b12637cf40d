//! This file tests the stdio wrapper with an agent that knows nothing of epochs. The tests cover
//! the agent's first read and its last call.

mod harness;
mod relay;
mod unnamed;

use anyhow::Result;
use epoch_tests::{agent, eventually, procfs};
use rustix::process::{Signal, kill_process, kill_process_group};
use serde_json::json;

use self::harness::{SCOPE, Wrapper, is_running, pid, reason, request, tool, under_run};
use super::site::Site;

/// The exit code of a `run` that has lost its scope.
const LOST: Option<i32> = Some(124);

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_first_read_of_each_grant_raises_the_fence() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let mut grant = site.grant(SCOPE).await?;
    let mut old = Wrapper::with_file(&site, "old").await?;
    let mut new = Wrapper::with_file(&site, "new").await?;
    for read in [tool("look"), request("resources/read"), request("x/y")] {
        site.put("old", &grant.certificate)?;
        old.round_trip(&tool(&format!("send-{}", grant.epoch)))
            .await?;
        grant = site.successor(&grant).await?;
        site.put("new", &grant.certificate)?;
        new.round_trip(&read).await?;
        assert_eq!(reason(&old.ask(&tool("late")).await?), "EPOCH_SUPERSEDED");
        assert_eq!(reason(&old.ask(&read).await?), "EPOCH_SUPERSEDED");
    }
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_read_passes_until_its_barrier_has() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let grant = site.grant(SCOPE).await?;
    site.put("old", &grant.certificate)?;
    let mut old = Wrapper::with_file(&site, "old").await?;
    old.forward(&tool("send")).await?;

    let mut new = Wrapper::with_file(&site, "new").await?;
    let mut assert_refused = async |expected: &str| {
        for read in [tool("look"), request("resources/read")] {
            assert_eq!(reason(&new.ask(&read).await?), expected);
        }
        new.round_trip(&request("initialize")).await?;
        new.round_trip(&request("tools/list")).await
    };
    assert_refused("CERTIFICATE_INVALID").await?;
    site.put("new", &site.successor(&grant).await?.certificate)?;
    assert_refused("CALL_IN_FLIGHT").await?;
    kill_process(pid(old.server_id)?, Signal::KILL)?;
    old.exited().await?;
    assert_refused("CALL_IN_DOUBT").await?;

    let doubt = site.call(SCOPE).await?;
    let id = doubt["id"].as_str().unwrap_or_default();
    site.resolve(id, "--done").await?.exits(0, &[])?;
    new.round_trip(&tool("look")).await?;
    site.unharmed()
}

async fn revoke(site: &Site) -> Result<()> {
    let revoke = ["revoke", SCOPE];
    site.cluster.epochctl_ok(&revoke).await.map(drop)
}

/// Checks that the scope's next holder gets the result of `send`, and that the tool does not run.
async fn assert_recorded(site: &Site) -> Result<()> {
    site.put("next", &site.grant(SCOPE).await?.certificate)?;
    let mut next = Wrapper::with_file(site, "next").await?;
    let replay = next.ask(&tool("send")).await?;
    assert_eq!(
        replay["result"]["_meta"]["epochd/replayed"], true,
        "{replay}"
    );
    assert_eq!(replay["result"]["structuredContent"], json!({"ok": true}));
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_revoke_kills_the_agent_and_lets_its_call_end() -> Result<()> {
    for (scopes, is_macos) in [
        (&[SCOPE][..], false),
        (&[SCOPE], true),
        (&[SCOPE, "jobs/inner"], false),
    ] {
        let mut site = Site::sqlite().await?;
        let mut run = under_run(&site, scopes, "")?;
        run.env("EPOCHD_IMITATE_MACOS", is_macos.to_string());
        let mut wrapper = Wrapper::start(&site, run).await?;
        let call = wrapper.forward(&tool("send")).await?;
        let agent = harness::agent_id(&site)?;
        revoke(&site).await?;
        eventually!(!is_running(agent));
        wrapper.send(&tool("late")).await?;
        wrapper.finish(&call).await?;
        assert_eq!(wrapper.exited().await?.code(), LOST);
        assert!(!is_running(wrapper.server_id));
        assert_eq!(wrapper.unread_by_server().await?, "");
        assert_eq!(site.list("doubts --all").await?.len(), 0);
        if scopes == [SCOPE] {
            assert_recorded(&site).await?;
        }
        site.unharmed()?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_call_ends_although_run_is_stopped_or_killed() -> Result<()> {
    for signal in [Signal::STOP, Signal::KILL] {
        let mut site = Site::sqlite().await?;
        let mut wrapper = Wrapper::start(&site, under_run(&site, &[SCOPE], "")?).await?;
        let call = wrapper.forward(&tool("send")).await?;
        // After this cancellation nobody waits for the result, but the wrapper must keep running.
        let cancel = json!({"method": "notifications/cancelled", "params": {"requestId": "send"}});
        wrapper.send(&cancel).await?;
        wrapper.round_trip(&request("ping")).await?;
        let is_hit = |id| match signal {
            Signal::STOP => procfs::is_stopped(id).unwrap_or_default(),
            _ => !is_running(id),
        };
        agent::signal(&wrapper.process, signal)?;
        eventually!(is_hit(harness::agent_id(&site)?));
        wrapper.finish(&call).await?;
        eventually!(is_hit(wrapper.server_id));
        wrapper.process.kill().await?;
        eventually!(!is_running(wrapper.server_id));
        revoke(&site).await?;
        assert_recorded(&site).await?;
        site.unharmed()?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn run_kills_a_wrapper_that_hangs_past_its_calls_time_limit() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let run = under_run(&site, &[SCOPE], "--timeout 2s")?;
    let mut wrapper = Wrapper::start(&site, run).await?;
    wrapper.forward(&tool("send")).await?;
    revoke(&site).await?;
    // `run` sends SIGCONT along with its SIGTERM, so keep stopping the wrapper until it is gone.
    eventually!(kill_process(pid(wrapper.id)?, Signal::STOP).is_err());
    assert_eq!(wrapper.exited().await?.code(), LOST);
    assert!(!is_running(wrapper.server_id));
    eventually!(site.call(SCOPE).await?["state"] == "in_doubt");
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_call_is_forwarded_once_run_has_reported_the_loss() -> Result<()> {
    let mut site = Site::sqlite().await?;
    // Write only the lease file, to imitate a `run` that has no folder for calls yet.
    site.put("lease", "epoch-lease-1 99999999999\n")?;
    site.put("certificate", &site.grant(SCOPE).await?.certificate)?;
    let mut wrapper = Wrapper::with_file(&site, "certificate").await?;
    wrapper.round_trip(&tool("send")).await?;
    site.put("lease", "epoch-lease-1 0\n")?;
    assert_eq!(reason(&wrapper.ask(&tool("late")).await?), "NOT_FORWARDED");
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_call_ends_although_its_client_kills_the_wrappers_group() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("old", &site.grant(SCOPE).await?.certificate)?;
    let mut wrapper = Wrapper::with_file(&site, "old").await?;
    let call = wrapper.forward(&tool("send")).await?;
    // The server logs before it answers, and must also survive the loss of its stderr.
    drop(wrapper.process.stderr.take());
    let group = pid(wrapper.process.id().unwrap_or_default())?;
    kill_process_group(group, Signal::KILL)?;
    wrapper.exited().await?;
    wrapper.send(&tool("late")).await?;
    wrapper.finish(&call).await?;
    eventually!(!is_running(wrapper.id) && !is_running(wrapper.server_id));
    assert_eq!(wrapper.unread_by_server().await?, "");
    revoke(&site).await?;
    assert_recorded(&site).await?;
    site.unharmed()
}
