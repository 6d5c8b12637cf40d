//! This file tests the cases that apply only to HTTP, or only to stdio.

use anyhow::Result;
use epoch_tests::{eventually, wait};
use serde_json::{Value, json};

use super::wire::{EVENT_STREAM, Http, Wire as _, Wrapper, last_message};
use super::{
    TOOLS, assert_failed_before, assert_refused, assert_replayed, call, request, sent, uncertified,
};
use crate::gateway::answer::Call as _;
use crate::gateway::site::Site;

fn cancellation(call: &Value) -> String {
    json!({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": call["id"]}}).to_string()
}

fn result_of(call: &Value) -> Value {
    json!({"jsonrpc": "2.0", "id": call["id"], "result": sent()["result"]})
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn over_http_the_body_decides_and_a_call_outlives_its_stream() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let mut wire = Http::start(&site, TOOLS, true).await?;
    headers_must_agree(&site, &mut wire).await?;
    a_cancelled_call_completes(&site, &mut wire).await?;
    a_broken_stream_is_resumed(&site, &mut wire).await?;
    a_failed_poll_is_repeated(&site, &mut wire).await?;
    a_polls_headers_are_those_of_its_task(&site, &mut wire).await?;
    a_session_outlasts_its_call_whose_error_is_an_outcome(&site, &mut wire).await?;
    site.unharmed()
}

async fn headers_must_agree(site: &Site, wire: &mut Http) -> Result<()> {
    let grant = site.grant("headers").await?;
    let (write, read) = (call(&grant, "1"), uncertified("look", "a"));
    for (wrong, code) in [
        (wire.post(&read).header("mcp-name", "send"), -32020),
        (wire.post(&json!([read, write])), -32600),
    ] {
        let answer = wrong.answer().await?;
        assert!(
            answer.status == 400 && answer.json()["error"]["code"] == code,
            "{answer:?}"
        );
    }
    let beside = wire.gateway.post("other").json(&write).answer().await?;
    assert_eq!(
        (beside.status / 100, site.upstream.requests().len()),
        (4, 0)
    );

    // Every request below has the same payload and idempotency key, but the gateway forwards each
    // request of the loop. Only the loop's last request, whose status 500 leaves it in doubt,
    // blocks the next request.
    let write = uncertified("send", "headers");
    let post = || {
        let request = wire
            .post(&write)
            .header("epoch-certificate", &grant.certificate);
        request
            .header("idempotency-key", "ignored")
            .header("mcp-method", "tools/call")
            .header("mcp-name", "send")
    };
    let stale = post().header("epoch-expected-revision", "99");
    assert_refused(&stale.answer().await?.json(), "REVISION_MISMATCH");
    for status in [200, 404, 200, 500] {
        let caller = post().start();
        let held = site.upstream.held("mcp").await?;
        assert_eq!(held.request.header("epoch-certificate"), None);
        let body = (status == 200).then(|| result_of(&write).to_string());
        held.answer(status, &body.unwrap_or_default()).await?;
        let answer = caller.await??;
        assert!(answer.status == status || status == 500, "{answer:?}");
    }
    assert_refused(&post().answer().await?.json(), "CALL_IN_DOUBT");
    Ok(())
}

async fn a_cancelled_call_completes(site: &Site, wire: &mut Http) -> Result<()> {
    let grant = site.grant("cancelled").await?;
    let first = call(&grant, "1");
    let caller = tokio::spawn(wire.post(&first).send());
    let mut held = site.upstream.held("mcp").await?;
    let progress = json!({"jsonrpc": "2.0", "method": "notifications/progress"});
    // Comments and events reach the caller before the call has ended. Then the caller leaves.
    held.write(&format!("{EVENT_STREAM}: alive\n\n")).await?;
    let mut stream = caller.await??;
    assert_eq!(stream.chunk().await?, Some(":\n\n".into()));
    held.write(&format!("data: {progress}\n\n")).await?;
    assert!(stream.chunk().await?.is_some());
    drop(stream);
    wire.post(&cancellation(&first)).answer().await?.is(202);
    assert_refused(&wire.ask(&call(&grant, "1")).await?, "CALL_IN_FLIGHT");
    held.write(&format!(
        "data: {progress}\n\ndata: {}\n\n",
        result_of(&first)
    ))
    .await?;
    eventually!(site.call("cancelled").await?.is_null());
    assert_replayed(&wire.ask(&call(&grant, "1")).await?);
    Ok(())
}

async fn a_session_outlasts_its_call_whose_error_is_an_outcome(
    site: &Site,
    wire: &mut Http,
) -> Result<()> {
    let first = call(&site.grant("session").await?, "1");
    let caller = wire.post(&first).header("mcp-session-id", "t").start();
    let held = site.upstream.held("mcp").await?;
    let delete = crate::gateway::process::http()
        .build()?
        .delete(wire.gateway.url("mcp"));
    delete.header("mcp-session-id", "t").answer().await?.is(200);
    let is_deleted = || {
        site.upstream
            .requests()
            .iter()
            .any(|it| it.head.starts_with("DELETE "))
    };
    assert!(!is_deleted());
    let error = json!({"jsonrpc": "2.0", "id": first["id"], "error": {"code": -32602}});
    held.answer(400, &error.to_string()).await?;
    assert_eq!(caller.await??.json(), error);
    eventually!(is_deleted());
    assert_failed_before(&wire.ask(&first).await?);
    Ok(())
}

/// Fails the gateway's next three requests, each with a different temporary failure.
async fn fail_thrice(site: &Site) -> Result<()> {
    drop(site.upstream.held("mcp").await?);
    site.upstream.held("mcp").await?.answer(503, "").await?;
    site.upstream.held("mcp").await?.answer(429, "").await
}

async fn a_failed_poll_is_repeated(site: &Site, wire: &mut Http) -> Result<()> {
    let grant = site.grant("polled").await?;
    let task = json!({"result": {"resultType": "task", "taskId": "t", "status": "working"}});
    wire.round_trip(&call(&grant, "1"), task).await?;
    fail_thrice(site).await?;
    let poll = wire.receive().await?;
    wire.finish(
        poll,
        json!({"result": {"status": "completed", "result": sent()["result"]}}),
    )
    .await?;
    eventually!(site.call("polled").await?.is_null());
    assert_replayed(&wire.ask(&call(&grant, "1")).await?);
    Ok(())
}

async fn a_polls_headers_are_those_of_its_task(site: &Site, wire: &mut Http) -> Result<()> {
    let grant = site.grant("encoded").await?;
    for (task, expected) in [("é", "=?base64?w6k=?="), ("a\nb", "=?base64?YQpi?=")] {
        let first = call(&grant, expected);
        let post = wire.post(&first).header("mcp-name", "send");
        let caller = post.header("mcp-param-job", "encoded").start();
        let received = wire.receive().await?;
        let created = json!({"resultType": "task", "taskId": task, "status": "working"});
        wire.finish(received, json!({"result": created})).await?;
        caller.await??.is(200);
        let poll = wire.receive().await?;
        let request = site.upstream.last()?;
        let headers = ["mcp-method", "mcp-name", "mcp-param-job"].map(|name| request.header(name));
        assert_eq!(headers, [Some("tasks/get"), Some(expected), None]);
        let completed = json!({"status": "completed", "result": sent()["result"]});
        wire.finish(poll, json!({"result": completed})).await?;
        eventually!(site.call("encoded").await?.is_null());
    }
    Ok(())
}

async fn a_broken_stream_is_resumed(site: &Site, wire: &mut Http) -> Result<()> {
    let grant = site.grant("resumed").await?;
    let first = call(&grant, "1");
    let caller = wire.post(&first).header("mcp-session-id", "s").start();
    let primed = format!("{EVENT_STREAM}id: e1\nretry: 10\ndata:\n\n");
    site.upstream.held("mcp").await?.write(&primed).await?;

    fail_thrice(site).await?;
    let mut resumed = site.upstream.held("mcp").await?;
    assert!(resumed.request.head.starts_with("GET "));
    let headers = ["last-event-id", "mcp-session-id"].map(|name| resumed.request.header(name));
    assert_eq!(headers, [Some("e1"), Some("s")]);
    assert_refused(&wire.ask(&call(&grant, "1")).await?, "CALL_IN_FLIGHT");
    resumed
        .write(&format!(
            "{EVENT_STREAM}id: e2\ndata: {}\n\n",
            result_of(&first)
        ))
        .await?;
    assert_eq!(
        last_message(&caller.await??)?["result"]["content"],
        sent()["result"]["content"]
    );
    assert_replayed(&wire.ask(&call(&grant, "1")).await?);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn wrappers_share_a_ledger_reread_the_certificate_and_outlast_their_client() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let old = site.grant("a").await?;
    site.put("certificate", &format!("{}\n", old.certificate))?;
    let mut one =
        Wrapper::start(&site, &format!("{TOOLS}certificate_file = 'certificate'")).await?;
    let mut other = Wrapper::start(&site, TOOLS).await?;
    one.round_trip(&uncertified("send", "a"), sent()).await?;
    let new = site.successor(&old).await?;
    other.round_trip(&call(&new, "1"), sent()).await?;
    assert_refused(
        &one.ask(&uncertified("send", "a")).await?,
        "EPOCH_SUPERSEDED",
    );
    site.put("certificate", &new.certificate)?;
    one.round_trip(&uncertified("send", "a"), sent()).await?;

    // The gateway must not forward the cancellation, because a server that got it would never
    // answer.
    let cancelled = call(&new, "2");
    let open = one.forward(&cancelled).await?;
    one.send(&cancellation(&cancelled)).await?;
    let ping = one.forward(&request("ping", json!({}))).await?;
    // The server sends a request of its own, with the same id as the open call.
    let question = json!({"jsonrpc": "2.0", "id": open.message["id"], "method": "roots/list"});
    one.reply(ping, question.clone()).await?;
    assert_eq!(one.response().await?, question);
    let answer = one.forward(&result_of(&question)).await?;
    assert_eq!(answer.message, result_of(&question));

    drop(one.process.stdin.take());
    assert_refused(&other.ask(&call(&new, "2")).await?, "CALL_IN_FLIGHT");
    one.finish(open, sent()).await?;
    one.die(answer).await?;
    assert!(
        wait::bounded("it exits", one.process.wait())
            .await??
            .success()
    );
    assert_replayed(&other.ask(&call(&new, "2")).await?);
    site.unharmed()
}
