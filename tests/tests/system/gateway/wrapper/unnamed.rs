//! This file tests an unchanged agent's writes, to which no rule gives an intent id.

use std::fs;

use anyhow::Result;
use epoch_tests::binaries::binary;
use epoch_tests::eventually;
use serde_json::{Value, json};
use tokio::process::Command;

use super::harness::{SCOPE, Wrapper, reason, relay, request, tool};
use crate::gateway::naming::task_intent;
use crate::gateway::site::Site;

/// Starts a wrapper with the variables that `epochctl run` would set.
async fn start(site: &Site, variables: &[(&str, &str)]) -> Result<Wrapper> {
    let flags = "stdio --scope-prefix jobs/ --read-only look --certificate-file certificate";
    let mut command = site.command(flags)?;
    command.envs(variables.iter().copied());
    Wrapper::start(site, command).await
}

fn call(name: &str, id: u32) -> Value {
    let mut call = tool(name);
    call["id"] = id.into();
    call
}

/// Cancels a call, and waits until the wrapper has read the cancellation.
async fn cancel(wrapper: &mut Wrapper, id: u32) -> Result<()> {
    let cancel = json!({"method": "notifications/cancelled", "params": {"requestId": id}});
    wrapper.send(&cancel).await?;
    wrapper.round_trip(&request("ping")).await
}

/// Makes a call that the client gives up, and that the server completes.
async fn time_out(site: &Site, wrapper: &mut Wrapper, name: &str, id: u32) -> Result<()> {
    let running = wrapper.forward(&call(name, id)).await?;
    cancel(wrapper, id).await?;
    wrapper.finish(&running).await?;
    eventually!(site.call(SCOPE).await?.is_null());
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_repetition_of_an_unanswered_write_is_refused() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("certificate", &site.grant(SCOPE).await?.certificate)?;
    let mut wrapper = start(&site, &[]).await?;
    for id in [1, 2] {
        wrapper.round_trip(&call("answered", id)).await?;
    }

    time_out(&site, &mut wrapper, "cancelled", 3).await?;
    // This cancellation crosses the response.
    wrapper.round_trip(&call("crossed", 4)).await?;
    cancel(&mut wrapper, 4).await?;
    // This client sends no cancellation.
    let running = wrapper.forward(&call("silent", 5)).await?;
    assert_eq!(
        reason(&wrapper.ask(&call("silent", 6)).await?),
        "CALL_IN_DOUBT"
    );
    wrapper.answer(&call("silent", 5), &running).await?;

    for (name, id) in [("cancelled", 7), ("crossed", 8), ("silent", 9)] {
        assert_eq!(
            reason(&wrapper.ask(&call(name, id)).await?),
            "CALL_IN_DOUBT"
        );
    }
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn under_a_task_an_unnamed_write_is_refused() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("certificate", &site.grant(SCOPE).await?.certificate)?;
    let mut wrapper = start(&site, &[("EPOCH_TASK_INTENT", &task_intent("job")?)]).await?;
    assert_eq!(
        reason(&wrapper.ask(&tool("send")).await?),
        "INTENT_REQUIRED"
    );
    wrapper.round_trip(&tool("look")).await?;
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_step_has_one_unnamed_write() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let mut grant = site.grant(SCOPE).await?;
    let step = task_intent("run/1")?;
    for is_retry in [false, true] {
        site.put("certificate", &grant.certificate)?;
        let variables = [("EPOCH_TASK_INTENT", &*step), ("EPOCH_STEP", "1")];
        let mut wrapper = start(&site, &variables).await?;
        if !is_retry {
            time_out(&site, &mut wrapper, "send", 1).await?;
        }
        let replay = wrapper.ask(&call("send", 2)).await?;
        assert_eq!(
            replay["result"]["_meta"]["epochd/replayed"], true,
            "{replay}"
        );
        for (name, id) in [("send", 3), ("other", 4)] {
            assert_eq!(
                reason(&wrapper.ask(&call(name, id)).await?),
                "INTENT_REUSED"
            );
        }
        grant = site.successor(&grant).await?;
    }
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_write_that_has_failed_keeps_the_name_of_its_step() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("certificate", &site.grant(SCOPE).await?.certificate)?;
    let step = task_intent("run/1")?;
    let variables = [("EPOCH_TASK_INTENT", &*step), ("EPOCH_STEP", "1")];
    let mut wrapper = start(&site, &variables).await?;
    let running = wrapper.forward(&call("create", 1)).await?;
    let result = json!({"content": [], "isError": true});
    let failed = wrapper.answer_with(&running, &result).await?;
    assert_eq!(failed["result"]["_meta"]["epochd/step"], "taken");
    let second = wrapper.ask(&call("update", 2)).await?;
    assert_eq!(reason(&second), "INTENT_REUSED");
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_wrapper_knows_its_task_although_the_client_drops_the_variables() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let wrapper = site.command("stdio --scope-prefix jobs/")?.into_std();
    let mut run = Command::new(fs::canonicalize(binary("epochctl")?)?);
    run.args([
        "run",
        SCOPE,
        "--holder=agent",
        "--task=job",
        "--attempt=1",
        "--",
    ]);
    run.args(["env", "-u", "EPOCH_TASK_INTENT", "-u", "EPOCH_LEASE_FILE"]);
    run.arg(wrapper.get_program()).args(wrapper.get_args());
    run.envs(
        wrapper
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    run.env("TMPDIR", site.cluster.path());
    let mut wrapper = Wrapper::start(&site, run).await?;
    assert_eq!(
        reason(&wrapper.ask(&tool("send")).await?),
        "INTENT_REQUIRED"
    );
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_same_rules_hold_behind_a_relay() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("certificate", &site.grant(SCOPE).await?.certificate)?;
    let intent = task_intent("job")?;
    let start = async |variables: &[(&str, &str)]| {
        let flags = "--certificate-file certificate";
        let mut command = relay(&site, flags, "stdio --scope-prefix jobs/")?;
        command.envs(variables.iter().copied());
        Wrapper::start(&site, command).await
    };
    let mut plain = start(&[]).await?;
    time_out(&site, &mut plain, "send", 1).await?;
    assert_eq!(reason(&plain.ask(&call("send", 2)).await?), "CALL_IN_DOUBT");

    let mut task = start(&[("EPOCH_TASK_INTENT", &intent)]).await?;
    assert_eq!(reason(&task.ask(&tool("send")).await?), "INTENT_REQUIRED");

    let mut step = start(&[("EPOCH_TASK_INTENT", &intent), ("EPOCH_STEP", "1")]).await?;
    step.round_trip(&call("pay", 1)).await?;
    assert_eq!(reason(&step.ask(&call("pay", 2)).await?), "INTENT_REUSED");
    site.unharmed()
}
