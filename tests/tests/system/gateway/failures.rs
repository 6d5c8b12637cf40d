//! This file tests calls that the upstream answers with an error, the calls that may follow them,
//! and the reopening of an intent.

use anyhow::Result;
use epoch_tests::command_line::ProcessOutput;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::answer::{Call as _, IN_FLIGHT, REUSED};
use super::process::Gateway;
use super::site::{BY_PATH, Site};

const ROUTES: &str = "ignored_headers = 'X-Status'
route = [
    { path = '/guessed/{id}', scope = 'guessed/{id}', intent = '{digest}' },
    { path = '/as-before', scope = 'as-before', done = 'failed' },
]";

on_both_ledgers!(an_error_does_not_use_an_intent_up);
async fn an_error_does_not_use_an_intent_up(mut site: Site) -> Result<()> {
    let gateway = &site.gateway(&format!("{BY_PATH}{ROUTES}")).await?;
    only_an_equal_request_gets_the_error_again(&site, gateway).await?;
    other_content_waits_for_the_first_call(&site, gateway).await?;
    a_guess_is_forwarded_after_an_error(&site, gateway).await?;
    making_up_for_an_error_repeats_no_later_success(&site, gateway).await?;
    a_header_makes_another_guess(&site, gateway).await?;
    an_operator_reopens_any_intent(&site, gateway).await?;
    an_error_that_is_stored_as_done_is_corrected(&site, gateway).await?;
    site.unharmed()
}

async fn only_an_equal_request_gets_the_error_again(site: &Site, gateway: &Gateway) -> Result<()> {
    let old = site.grant("named").await?;
    let mut errors = Vec::new();
    for status in [302, 400, 409] {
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

async fn a_guess_is_forwarded_after_an_error(site: &Site, gateway: &Gateway) -> Result<()> {
    let old = site.grant("guessed/errors").await?;
    let write = |grant, body: &'static str, status: u16| {
        gateway
            .post_as(grant, "guessed/errors")
            .body(body)
            .header("x-status", status)
            .answer()
    };
    write(&old, "A", 409).await?.is(409);
    let first = write(&old, "A", 200).await?.is(200);
    // Write B fails, but may still have changed what write A set. So repeating A is forwarded
    // again, not replayed.
    write(&old, "B", 400).await?.is(400);
    let second = write(&old, "A", 200).await?.is(200);

    let new = site.successor(&old).await?;
    let replay = write(&new, "A", 200).await?.replays(200, &first.text);
    assert_eq!(replay.header("epoch-guessed"), Some("true"));
    write(&new, "B", 400).await?.is(400);
    write(&new, "A", 200).await?.replays(200, &second.text);
    Ok(())
}

async fn making_up_for_an_error_repeats_no_later_success(
    site: &Site,
    gateway: &Gateway,
) -> Result<()> {
    let old = site.grant("guessed/batch").await?;
    let write = |grant, body: &'static str| gateway.post_as(grant, "guessed/batch").body(body);
    write(&old, "A")
        .header("x-status", 409)
        .answer()
        .await?
        .is(409);
    let sent = write(&old, "B").answer().await?.is(200);
    let new = site.successor(&old).await?;
    write(&new, "A").answer().await?.is(200);
    write(&new, "B").answer().await?.replays(200, &sent.text);
    for body in ["new", "B"] {
        write(&new, body).answer().await?.is(200);
    }
    Ok(())
}

async fn a_header_makes_another_guess(site: &Site, gateway: &Gateway) -> Result<()> {
    let by_library = format!("task:{}:post:{}:1", "a".repeat(32), "b".repeat(16));
    for (scope, key) in [("guessed/headers", "unused"), ("by-library", &*by_library)] {
        let old = site.grant(scope).await?;
        let upload = |grant, name: &str| {
            let write = gateway
                .write(grant, key)
                .header("content-disposition", name);
            write
                .header("traceparent", uuid::Uuid::new_v4().to_string())
                .answer()
        };
        let one = upload(&old, "a.csv").await?.is(200);
        let other = upload(&old, "b.csv").await?.is(200);
        upload(&old, "b.csv").await?.replays(200, &other.text);
        let new = site.successor(&old).await?;
        upload(&new, "b.csv").await?.replays(200, &other.text);
        upload(&new, "a.csv").await?.replays(200, &one.text);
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

/// A gateway of format 4 stored a call that ended in an error as done. The test imitates that with
/// the setting `done = 'failed'`.
async fn an_error_that_is_stored_as_done_is_corrected(site: &Site, old: &Gateway) -> Result<()> {
    let grant = site.grant("as-before").await?;
    for intent in ["repeated", "corrected"] {
        let write = || old.write(&grant, intent);
        let error = write().header("x-status", 400).answer().await?.is(400);
        let replay = write().answer().await?.replays(400, &error.text);
        assert_eq!(replay.header("epoch-outcome"), None);
        let refusal = write().body("right").answer().await?.refuses(REUSED);
        assert!(refusal.text.contains("ended with 400"), "{refusal:?}");
    }
    // A client library of that time put a counter in its intent ids, and counted errors too. So an
    // SDK's retry after an error had the next id.
    let counted = |step, n| format!("task:{}:post:{step:016}:{n}", "a".repeat(32));
    for (step, n, status) in [(1, 1, 409), (1, 2, 200), (2, 1, 409)] {
        let write = old.write(&grant, &counted(step, n));
        write.header("x-status", status).answer().await?.is(status);
    }
    let new = site
        .gateway(&format!("{BY_PATH}ignored_headers = 'X-Status'"))
        .await?;
    for (step, n, status, is_replay) in [(1, 1, 409, true), (1, 2, 200, true), (2, 1, 200, false)] {
        let answer = new.write(&grant, &counted(step, n)).answer().await?;
        assert_eq!(
            (
                answer.status,
                answer.header("idempotent-replayed").is_some()
            ),
            (status, is_replay)
        );
    }
    new.write(&grant, "repeated")
        .answer()
        .await?
        .replays_failure(400);
    for intent in ["repeated", "corrected"] {
        new.write(&grant, intent)
            .body("right")
            .answer()
            .await?
            .is(200);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test system"]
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
