//! This file tests calls that the upstream answers with an error, the calls that may follow them,
//! and the reopening of an intent.

use anyhow::Result;
use epoch_tests::command_line::ProcessOutput;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::answer::{Call as _, IN_FLIGHT, REUSED};
use super::process::Gateway;
use super::site::{BY_PATH, Site};

const ROUTES: &str = "route = [
    { path = '/listed/done', scope = 'listed', done = [303, 400] },
    { path = '/listed/failed', scope = 'listed', failed = [303, 429] },
]";

on_both_ledgers!(an_error_does_not_use_an_intent_up);
async fn an_error_does_not_use_an_intent_up(mut site: Site) -> Result<()> {
    let gateway = &site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    only_an_equal_request_gets_the_error_again(&site, gateway).await?;
    other_content_waits_for_the_first_call(&site, gateway).await?;
    a_redirect_to_a_result_is_never_corrected(&site, gateway).await?;
    what_a_route_lists_wins(&site, gateway).await?;
    a_generated_id_is_free_after_a_failure(&site, gateway).await?;
    an_operator_reopens_any_intent(&site, gateway).await?;
    site.unharmed()
}

async fn only_an_equal_request_gets_the_error_again(site: &Site, gateway: &Gateway) -> Result<()> {
    let old = site.grant("named").await?;
    let mut errors = Vec::new();
    for status in [400, 402, 409] {
        let write = gateway.write(&old, "mail").body(status.to_string());
        let error = write.header("x-status", status).answer().await?.is(status);
        assert_eq!(error.header("epoch-outcome"), Some("failed"));
        errors.push(error);
    }
    let new = site.successor(&old).await?;
    assert_eq!(
        gateway.barrier(&new).answer().await?.is(200).json()["revision"],
        0
    );
    for error in errors {
        let write = || gateway.write(&new, "mail").body(error.status.to_string());
        assert_eq!(
            write().answer().await?.replays_failure(error.status).text,
            error.text
        );
        // A caller with other credentials is not shown the stored answer.
        let foreign = write().bearer_auth("b").answer().await?;
        assert_ne!(foreign.replays_failure(422).text, error.text);
    }
    assert_eq!(site.upstream.count("named"), 3);

    let sent = gateway.write(&new, "mail").answer().await?.is(200);
    gateway
        .write(&new, "mail")
        .answer()
        .await?
        .replays(200, &sent.text);
    let refusal = gateway.write(&new, "mail").body("400").answer().await?;
    assert!(
        refusal
            .refuses(REUSED)
            .text
            .contains("under this intent succeeded")
    );
    Ok(())
}

async fn other_content_waits_for_the_first_call(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("overlap").await?;
    let (caller, held) = site.open_call(gateway, &grant).await?;
    let other = || gateway.write(&grant, "open").body("other");
    other().answer().await?.refuses(IN_FLIGHT);
    reopen(site, "overlap", "open")
        .await?
        .exits(1, &["open call"])?;
    held.answer(400, "").await?;
    caller.await??.is(400);
    other().answer().await?.is(200);
    Ok(())
}

async fn a_redirect_to_a_result_is_never_corrected(site: &Site, gateway: &Gateway) -> Result<()> {
    for status in [300, 302, 303] {
        let old = site.grant(&format!("order/{status}")).await?;
        let order = gateway.write(&old, "order").header("x-status", status);
        let placed = order.answer().await?.is(status);
        let new = site.successor(&old).await?;
        let retry = || gateway.write(&new, "order");
        retry().answer().await?.replays(status, &placed.text);
        let refusal = retry().body("later").answer().await?.refuses(REUSED);
        assert!(refusal.text.contains("no proof of success"), "{refusal:?}");
        assert_eq!(site.upstream.count(&old.scope), 1);
    }
    // These redirects say that the request must go elsewhere.
    let grant = site.grant("moved").await?;
    for status in [301, 307, 308, 200] {
        let order = gateway.write(&grant, "order").header("x-status", status);
        order.answer().await?.is(status);
    }
    Ok(())
}

async fn what_a_route_lists_wins(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("listed").await?;
    let write = |path, intent: &str| {
        gateway
            .post_as(&grant, path)
            .header("idempotency-key", intent)
    };
    let caller = write("listed/failed", "limited")
        .header("x-hold", 1)
        .start();
    let answer =
        "HTTP/1.1 429 Wait\r\nRetry-After: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    site.upstream
        .held("listed/failed")
        .await?
        .write(answer)
        .await?;
    caller.await??.is(429);
    write("listed/failed", "limited")
        .answer()
        .await?
        .replays_failure(429);

    for status in [303, 400] {
        let intent = &status.to_string();
        let first = write("listed/done", intent).header("x-status", status);
        let first = first.answer().await?.is(status);
        for other_route in ["listed", "listed/failed"] {
            write(other_route, intent).answer().await?.refuses(REUSED);
        }
        write("listed/done", intent)
            .answer()
            .await?
            .replays(status, &first.text);
    }
    Ok(())
}

/// The packages of version 0.2.0 give a failed call's id to the next equal call.
async fn a_generated_id_is_free_after_a_failure(site: &Site, gateway: &Gateway) -> Result<()> {
    let of_task = format!("task:{}:post:{}:1", "a".repeat(32), "b".repeat(16));
    for (scope, id) in [
        ("of-task", of_task),
        ("random", format!("guess:{}", "c".repeat(32))),
    ] {
        let old = site.grant(scope).await?;
        gateway
            .write(&old, &id)
            .header("x-status", 409)
            .answer()
            .await?
            .is(409);
        let sent = gateway
            .write(&old, &id)
            .header("x-status", 303)
            .answer()
            .await?
            .is(303);
        let new = site.successor(&old).await?;
        gateway
            .write(&new, &id)
            .answer()
            .await?
            .replays(303, &sent.text);
    }
    Ok(())
}

async fn reopen(site: &Site, scope: &str, intent: &str) -> Result<ProcessOutput> {
    site.run(["reopen", scope, intent, "--note", "it bounced"])
        .await
}

async fn an_operator_reopens_any_intent(site: &Site, gateway: &Gateway) -> Result<()> {
    for (state, status) in [("done", 200), ("failed", 400)] {
        let scope = &format!("reopened/{state}");
        let grant = site.grant(scope).await?;
        let write = || gateway.write(&grant, "-a mail");
        write()
            .header("x-status", status)
            .answer()
            .await?
            .is(status);
        let listed = site.list(&format!("intents {scope}")).await?;
        assert!(
            listed.len() == 1 && listed[0]["intent"] == "-a mail" && listed[0]["state"] == state,
            "{listed:?}"
        );

        reopen(site, scope, "another")
            .await?
            .exits(1, &["neither done nor failed"])?;
        reopen(site, scope, "-a mail").await?.exits(0, &[])?;
        assert!(site.list(&format!("intents {scope}")).await?.is_empty());
        let record = site.call(scope).await?;
        assert!(
            record["note"] == "it bounced" && record["intent"] == "-a mail",
            "{record}"
        );
        let again = write().answer().await?.is(200);
        write().answer().await?.replays(200, &again.text);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_refusal_of_an_unread_upload_reaches_the_caller() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut command = site.configured(BY_PATH)?;
    command.arg(format!("--upstream=http://{}", listener.local_addr()?));
    tokio::spawn(async move {
        for length in ["Content-Length: 4\r\n", ""].into_iter().cycle() {
            let mut stream = BufReader::new(listener.accept().await?.0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await? > 0 {}
            let refusal = format!("HTTP/1.1 429 Slow Down\r\n{length}\r\nwait");
            stream.write_all(refusal.as_bytes()).await?;
        }
        anyhow::Ok(())
    });
    let gateway = site.ready(command).await?;
    let grant = site.grant("upload").await?;
    for _ in 0..16 {
        let upload = gateway.write(&grant, "1").body(vec![0; 10 << 20]);
        assert_eq!(upload.answer().await?.is(429).text, "wait");
    }
    site.unharmed()
}
