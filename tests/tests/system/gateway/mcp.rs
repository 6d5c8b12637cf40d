//! Tool calls on the wire. The same cases run over HTTP with JSON, with event streams, and over stdio.

mod transports;
mod wire;

use anyhow::Result;
use epoch_tests::grants::JsonGrant;
use epoch_tests::{clock, eventually};
use serde_json::{Value, json};
use uuid::Uuid;

use self::wire::{Http, Wire, Wrapper};
use super::credentials::bound;
use super::site::Site;

const TOOLS: &str = "scope = '{arguments.job}'
wait = '0s'
not_done = [-32050]
read_only_tools = ['look']
tool = [
    { name = 'mail', scope_prefix = 'mail', intent = '{tool} to {arguments.job}' },
    { name = 'pay', scope = 'pay', proof = true },
]
";

const REPLAYED: &str =
    "REPLAYED: this is the stored result of an earlier call. The tool was not run again.";

fn request(method: &str, params: Value) -> Value {
    json!({"jsonrpc": "2.0", "id": Uuid::new_v4(), "method": method, "params": params})
}

/// Returns a call of the tool `send`, under a new id.
fn call(grant: &JsonGrant, intent: &str) -> Value {
    let meta = json!({"epochd/certificate": grant.certificate, "epochd/intent": intent});
    let arguments = json!({"job": grant.scope, "text": intent});
    request(
        "tools/call",
        json!({"name": "send", "arguments": arguments, "_meta": meta}),
    )
}

fn uncertified(tool: &str, job: &str) -> Value {
    request(
        "tools/call",
        json!({"name": tool, "arguments": {"job": job}}),
    )
}

fn with_meta(mut call: Value, key: &str, value: impl Into<Value>) -> Value {
    call["params"]["_meta"][key] = value.into();
    call
}

fn sent() -> Value {
    json!({"result": {"content": [{"type": "text", "text": "sent"}]}})
}

/// Asserts that a tool call was refused for `reason`. Returns the text that the model reads.
#[track_caller]
fn assert_refused<'a>(response: &'a Value, reason: &str) -> &'a str {
    let result = &response["result"];
    let text = result["content"][0]["text"].as_str().unwrap_or_default();
    let is_complete = result["isError"] == true
        && result["resultType"] == "complete"
        && result["_meta"]["epochd/reason"] == reason
        && result["_meta"]["epochd/detail"].is_string();
    assert!(is_complete && text.starts_with(reason), "{response}");
    text
}

#[track_caller]
fn assert_replayed(response: &Value) {
    let content = json!([sent()["result"]["content"][0], {"type": "text", "text": REPLAYED}]);
    assert_eq!(response["result"]["content"], content, "{response}");
    assert_eq!(
        response["result"]["_meta"]["epochd/replayed"], true,
        "{response}"
    );
}

/// Asserts that the response tells the model how to send the call again, and that it is a replay.
#[track_caller]
fn assert_failed_before(response: &Value) {
    let text = response
        .pointer("/error/message")
        .or(response.pointer("/result/content/0/text"));
    let text = text.and_then(Value::as_str).unwrap_or_default();
    assert!(
        text.contains("epoch-gateway reopen") && text.ends_with(REPLAYED),
        "{response}"
    );
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn tool_calls_are_fenced_over_http_with_json() -> Result<()> {
    let site = Site::sqlite().await?;
    all_cases(Http::start(&site, TOOLS, false).await?, site).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn tool_calls_are_fenced_over_http_with_event_streams() -> Result<()> {
    let site = Site::sqlite().await?;
    all_cases(Http::start(&site, TOOLS, true).await?, site).await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn tool_calls_are_fenced_over_stdio() -> Result<()> {
    let site = Site::sqlite().await?;
    all_cases(Wrapper::start(&site, TOOLS).await?, site).await
}

/// Runs all cases over one transport. If the gateway forwards a message that it should not, the
/// test's next call of `forward` receives that message and fails.
async fn all_cases(mut wire: impl Wire, mut site: Site) -> Result<()> {
    a_late_call_is_told_to_stop(&site, &mut wire).await?;
    each_tool_has_its_rule(&site, &mut wire).await?;
    ambiguous_messages_are_refused(&site, &mut wire).await?;
    only_an_outcome_is_replayed(&site, &mut wire).await?;
    a_task_is_in_flight_until_it_ends(&site, &mut wire).await?;
    a_tasks_status_decides_how_its_call_ends(&site, &mut wire).await?;
    a_cancelled_task_leaves_no_doubt(&site, &mut wire).await?;

    let received = wire.forward(&call(&site.grant("dies").await?, "1")).await?;
    wire.die(received).await?;
    let response = wire.response().await?;
    assert_refused(&response, "CALL_IN_DOUBT");
    let call = site.call("dies").await?;
    assert_eq!(call["state"], "in_doubt");
    assert_eq!(call["id"], response["result"]["_meta"]["epochd/call"]);
    site.unharmed()
}

async fn a_late_call_is_told_to_stop(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let old = site.grant("late").await?;
    let open = wire
        .forward(&with_meta(call(&old, "1"), "progressToken", 7))
        .await?;
    assert_eq!(open.message["params"]["_meta"], json!({"progressToken": 7}));
    let new = site.successor(&old).await?;
    let barrier = with_meta(
        uncertified("epochd/barrier", ""),
        "epochd/certificate",
        &*new.certificate,
    );
    assert_refused(&wire.ask(&barrier).await?, "CALL_IN_FLIGHT");
    wire.finish(open, sent()).await?;
    assert_eq!(
        wire.response().await?["result"]["_meta"]["epochd/revision"],
        1
    );
    let receipt = wire.ask(&barrier).await?;
    assert!(
        receipt["result"]["isError"] != true
            && receipt.to_string().contains(&new.epoch.to_string()),
        "{receipt}"
    );

    let text =
        assert_refused(&wire.ask(&call(&old, "2")).await?, "EPOCH_SUPERSEDED").to_lowercase();
    assert!(
        text.contains("stop") && !text.contains("acquire") && !text.contains("epochctl"),
        "{text}"
    );
    assert_replayed(&wire.ask(&call(&new, "1")).await?);
    let reused = with_meta(call(&new, "2"), "epochd/intent", "1");
    assert_refused(&wire.ask(&reused).await?, "INTENT_REUSED");
    let expecting = |revision| with_meta(call(&new, "2"), "epochd/expected-revision", revision);
    assert_refused(&wire.ask(&expecting(0)).await?, "REVISION_MISMATCH");
    wire.round_trip(&expecting(1), sent()).await.map(drop)
}

async fn each_tool_has_its_rule(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let grant = site.grant("mail").await?;
    let certified = |call| with_meta(call, "epochd/certificate", &*grant.certificate);
    for read in [request("tools/list", json!({})), uncertified("look", "a")] {
        for read in [read.clone(), certified(read)] {
            assert_eq!(
                wire.round_trip(&read, sent()).await?["result"],
                sent()["result"]
            );
        }
    }
    for write in [
        uncertified("unlisted", "a"),
        certified(uncertified("send", "another job")),
    ] {
        assert_refused(&wire.ask(&write).await?, "CERTIFICATE_INVALID");
    }
    wire.round_trip(&certified(uncertified("mail", "x")), sent())
        .await?;
    assert_replayed(&wire.ask(&certified(uncertified("mail", "x"))).await?);

    let (key, certificate) = bound(site, "pay").await?;
    let stolen = with_meta(uncertified("pay", ""), "epochd/certificate", &*certificate);
    let [proven, misdirected] = ["tools/call pay", "tools/call send"].map(|method| {
        let proof = key.proof(
            method,
            "https://mcp.invalid/",
            &certificate,
            clock::unix_ms() / 1_000,
            method,
        );
        with_meta(stolen.clone(), "epochd/proof", proof)
    });
    wire.round_trip(&proven, sent()).await?;
    for wrong in [stolen, misdirected, proven] {
        assert_refused(&wire.ask(&wrong).await?, "CERTIFICATE_INVALID");
    }
    Ok(())
}

async fn ambiguous_messages_are_refused(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let good = call(&site.grant("odd").await?, "1").to_string();
    let two_names = good.replace(r#""name":"#, r#""name":"look","Name":"#);
    let ping = request("ping", json!({}));
    // The last two messages also test where the transport ends a message.
    for message in [two_names, format!("{ping}{good}"), "{".into()] {
        wire.send(&message).await?;
        let response = wire
            .response()
            .await
            .map_err(|error| error.context(message))?;
        if !response["error"]["code"].is_i64() {
            assert_refused(&response, "INVALID_ARGUMENT");
        }
    }
    Ok(())
}

async fn only_an_outcome_is_replayed(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let grant = site.grant("outcomes").await?;
    for (part, may_have_acted, outcome) in [
        (
            "/error/code",
            true,
            json!({"error": {"code": -32600, "message": "from within"}}),
        ),
        (
            "/result/isError",
            true,
            json!({"result": {"content": [], "isError": true}}),
        ),
        (
            "/error",
            false,
            json!({"error": {"code": -32050, "message": "listed"}}),
        ),
    ] {
        let first = wire
            .round_trip(&call(&grant, part), outcome.clone())
            .await?;
        assert_eq!(first.pointer(part), outcome.pointer(part));
        if may_have_acted {
            let replay = wire.ask(&call(&grant, part)).await?;
            assert_eq!(replay.pointer(part), outcome.pointer(part));
            assert_failed_before(&replay);
            let corrected = with_meta(call(&grant, "corrected"), "epochd/intent", part);
            wire.round_trip(&corrected, sent()).await?;
        } else {
            wire.round_trip(&call(&grant, part), sent()).await?;
            assert_replayed(&wire.ask(&call(&grant, part)).await?);
        }
    }
    let timed_out = json!({"error": {"code": -32001, "message": "timed out"}});
    assert_refused(
        &wire.round_trip(&call(&grant, "1"), timed_out).await?,
        "CALL_IN_DOUBT",
    );
    assert_refused(&wire.ask(&call(&grant, "1")).await?, "CALL_IN_DOUBT");
    Ok(())
}

async fn a_task_is_in_flight_until_it_ends(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let grant = site.grant("task").await?;
    let working =
        json!({"taskId": "t", "status": "working", "pollInterval": 10, "pollIntervalMs": 10});
    for revision in ["2025-11-25", "2026-07-28"] {
        let (mut created, mut completed) = (
            working.clone(),
            json!({"taskId": "t", "status": "completed"}),
        );
        if revision == "2025-11-25" {
            created = json!({"task": created});
        } else {
            created["resultType"] = json!("task");
            completed["result"] = sent()["result"].take();
        }
        let first = wire
            .round_trip(&call(&grant, revision), json!({"result": created}))
            .await?;
        assert_eq!(first["result"], created);
        let failing = wire.receive().await?;
        wire.finish(
            failing,
            json!({"error": {"code": -32603, "message": "busy"}}),
        )
        .await?;
        let mut states = [&working, &completed].into_iter();
        let mut has_result = false;
        while !has_result {
            let poll = wire.receive().await?;
            assert_eq!(poll.message["params"]["taskId"], "t");
            assert_refused(&wire.ask(&call(&grant, revision)).await?, "CALL_IN_FLIGHT");
            let outcome = match (revision, poll.message["method"].as_str()) {
                (_, Some("tasks/get")) => json!({"result": states.next()}),
                ("2025-11-25", Some("tasks/result")) => sent(),
                other => anyhow::bail!("unexpected: {other:?}"),
            };
            has_result = outcome.to_string().contains("sent");
            wire.finish(poll, outcome).await?;
        }
        eventually!(site.call("task").await?.is_null());
        assert_replayed(&wire.ask(&call(&grant, revision)).await?);
    }
    Ok(())
}

async fn a_tasks_status_decides_how_its_call_ends(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let grant = site.grant("status").await?;
    let state = |status: &str| json!({"result": {"taskId": "s", "status": status}});
    let created = json!({"result": {"task": state("working")["result"]}});
    let busy = json!({"error": {"code": -32603, "message": "busy"}});
    let mut with_result = state("failed");
    with_result["result"]["result"] = sent()["result"].take();
    for (intent, polls) in [
        ("completed", vec![state("completed"), busy, sent()]),
        ("failed", vec![state("failed"), sent()]),
        ("failed at once", vec![with_result]),
    ] {
        wire.round_trip(&call(&grant, intent), created.clone())
            .await?;
        for outcome in polls {
            let poll = wire.receive().await?;
            wire.finish(poll, outcome).await?;
        }
        eventually!(site.call("status").await?.is_null());
        let replay = wire.ask(&call(&grant, intent)).await?;
        let has_failed = replay["result"]["_meta"]["epochd/outcome"] == "failed";
        assert_eq!(has_failed, replay["result"]["isError"] == true, "{replay}");
        assert_eq!(has_failed, intent != "completed", "{replay}");
        assert_eq!(
            replay["result"]["content"][0],
            sent()["result"]["content"][0]
        );
    }
    Ok(())
}

async fn a_cancelled_task_leaves_no_doubt(site: &Site, wire: &mut impl Wire) -> Result<()> {
    let state = |status: &str| json!({"result": {"taskId": "c", "status": status}});
    let cancel = request("tasks/cancel", json!({"taskId": "c"}));
    let grant = site.grant("cancels").await?;
    let created = json!({"result": {"task": state("working")["result"]}});

    // Under MCP revision 2025-11-25, the gateway does not forward a cancellation. It asks the
    // server for the task's state, and tells the client that the task is still running.
    wire.round_trip(&call(&grant, "runs"), created.clone())
        .await?;
    let poll = wire.receive().await?;
    wire.send(&cancel.to_string()).await?;
    let asked = wire.receive().await?;
    assert_eq!(asked.message["method"], "tasks/get");
    wire.finish(asked, state("working")).await?;
    assert_eq!(wire.response().await?["result"]["status"], "working");
    wire.finish(poll, state("completed")).await?;
    let poll = wire.receive().await?;
    wire.finish(poll, sent()).await?;
    eventually!(site.call("cancels").await?.is_null());
    assert_replayed(&wire.ask(&call(&grant, "runs")).await?);

    // Under revision 2026-07-28, the gateway cancels a task that would otherwise wait for its
    // client forever.
    wire.round_trip(&call(&grant, "waits"), created).await?;
    let cancel = with_meta(
        cancel,
        "io.modelcontextprotocol/protocolVersion",
        "2026-07-28",
    );
    assert_eq!(wire.ask(&cancel).await?["result"]["resultType"], "complete");
    for (method, status) in [
        ("tasks/get", "input_required"),
        ("tasks/cancel", "cancelled"),
        ("tasks/get", "cancelled"),
    ] {
        let asked = wire.receive().await?;
        assert_eq!(asked.message["method"], method);
        wire.finish(asked, state(status)).await?;
    }
    eventually!(site.call("cancels").await?.is_null());
    assert_failed_before(&wire.ask(&call(&grant, "waits")).await?);

    // The cancellation of any other task is forwarded, because the task may belong to a read-only
    // tool.
    let other = request("tasks/cancel", json!({"taskId": "read"}));
    wire.round_trip(&other, state("cancelled")).await.map(drop)
}
