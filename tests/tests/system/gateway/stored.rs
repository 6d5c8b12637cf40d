//! This file tests what the ledger keeps of requests and answers, and that an earlier ledger still
//! works.

use anyhow::Result;
use epoch_guard::sqlite::SqliteGuard;
use serde_json::json;

use super::answer::{Call as _, IN_DOUBT, IN_FLIGHT};
use super::process::Gateway;
use super::site::{BY_PATH, Site};

/// Creates the site's ledger from a dump of another cluster's, and gives it to the site's cluster.
fn store_ledger(site: &Site, dump: &str) -> Result<()> {
    std::fs::remove_file(&site.ledger)?;
    let ledger = rusqlite::Connection::open(&site.ledger)?;
    ledger.execute_batch(dump)?;
    let cluster = site.cluster.pin()?.cluster;
    Ok(SqliteGuard::set_cluster(&ledger, cluster)?)
}

/// If the digest of a request changed between versions, each retry across an upgrade would be
/// refused or forwarded again.
#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_stored_ledger_replays_its_answers_and_resolves_its_doubt() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let dump = include_str!("../../../samples/ledger-1.sql")
        .replace("http://127.0.0.1:7830", &site.upstream.url)
        // The stored ledger's incarnation must precede this cluster's, whatever the clock says.
        .replace("01a2c085-45d8", "00000000-0001");
    let unexpired = "UPDATE epoch_intent SET recorded_at_ms = unixepoch() * 1000";
    store_ledger(&site, &(dump + unexpired))?;
    assert_eq!(site.call("doubt").await?["state"], "in_doubt");
    site.upstream.set_page("/sent/1", 200, r#"{"id":1}"#);
    let (gateway, mail) = (
        site.gateway(BY_PATH).await?,
        json!({"to": "a", "n": [1, 2.5]}),
    );
    for (scope, status, text, etag) in [
        ("mail", 201, r#"{"sent":1}"#, Some(r#""v1""#)),
        ("doubt", 200, r#"{"id":1}"#, None),
    ] {
        let retry = gateway.write(&site.grant(scope).await?, "1").json(&mail);
        let replay = retry.answer_after(IN_DOUBT).await?.replays(status, text);
        assert_eq!(replay.header("etag"), etag);
    }

    let tools = site.gateway("mcp = true\nscope = 'tool'").await?;
    let listed = site.list("intents tool").await?;
    let meta = json!({"epochd/intent": listed[0]["intent"]});
    let params = json!({"name": "send", "arguments": mail, "_meta": meta});
    let call = json!({"jsonrpc": "2.0", "id": 2, "method": "tools/call", "params": params});
    let replay = tools
        .post_as(&site.grant("tool").await?, "mcp")
        .json(&call)
        .answer()
        .await?
        .json();
    assert!(
        replay["id"] == 2 && replay["result"]["content"][0]["text"] == "sent",
        "{replay}"
    );
    assert_eq!(
        site.upstream.requests().len(),
        site.upstream.count("sent/1")
    );
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_job_that_is_retried_across_the_upgrade_from_format_4_has_one_effect() -> Result<()> {
    const CHARGE: &str = "task:0123456789abcdef0123456789abcdef:charge";
    const SETTINGS: &str = "upstream_name = 'api'
        route = [
            { path = '/charge', scope = 'charge', idempotent_for = '24h' },
        ]";
    let mut site = Site::sqlite().await?;
    let dump =
        include_str!("../../../samples/ledger-4.sql").replace("01a2dfcf-8d19", "00000000-0001");
    let recent = "UPDATE epoch_intent SET recorded_at_ms = unixepoch() * 1000;
        UPDATE epoch_call SET begun_at_ms = unixepoch() * 1000, doubt_at_ms = 0";
    store_ledger(&site, &(dump + recent))?;
    let gateway = site.gateway(&format!("{BY_PATH}{SETTINGS}")).await?;
    let retry = |grant: &_, key| {
        let write = gateway.write(grant, key).body("first");
        write.header("content-disposition", "a").answer()
    };

    retry(&site.grant("sent").await?, "1")
        .await?
        .replays(201, "old");
    // That format stored an error as done. It is replayed until an operator reopens it.
    let grant = site.grant("error").await?;
    retry(&grant, "1").await?.replays(400, "old");
    assert!(site.upstream.requests().is_empty());
    site.run("reopen error 1 --note corrected")
        .await?
        .exits(0, &[])?;
    gateway
        .write(&grant, "1")
        .body("right")
        .answer()
        .await?
        .is(200);

    // The retry must use the idempotency key that the old gateway sent, because the API knows the
    // call by that key.
    assert_eq!(
        retry(&site.grant("charge").await?, CHARGE).await?.status,
        200
    );
    assert_eq!(
        site.upstream.last()?.header("idempotency-key"),
        Some(CHARGE)
    );
    assert_eq!(site.upstream.count("charge"), 1);

    // A gateway of version 0.2.0 that shares the file can no longer record a guess.
    let guess = "INSERT INTO epoch_guess VALUES ('scope', 'stem', 1, 1, 1, NULL, 0)";
    let refusal = rusqlite::Connection::open(&site.ledger)?
        .execute_batch(guess)
        .unwrap_err();
    assert!(
        refusal.to_string().contains("Remove {digest} from routes"),
        "{refusal}"
    );
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn streams_uploads_and_redirects_are_forwarded_once() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let gateway = site.gateway(BY_PATH).await?;
    a_streamed_call_is_open_until_its_last_byte(&site, &gateway).await?;
    a_new_boundary_is_the_same_payload(&site, &gateway).await?;
    no_redirect_leads_around_the_gateway(&site, &gateway).await?;
    site.unharmed()
}

async fn a_streamed_call_is_open_until_its_last_byte(site: &Site, gateway: &Gateway) -> Result<()> {
    for (scope, is_complete) in [("complete", true), ("broken", false)] {
        let grant = site.grant(scope).await?;
        let write = || gateway.write(&grant, "1");
        let caller = tokio::spawn(write().header("x-hold", 1).send());
        let mut held = site.upstream.held(scope).await?;
        held.write(
            "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\
             Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
        )
        .await?;
        let mut response = caller.await??;
        assert_eq!(response.chunk().await?, Some("a".into()));
        write().answer().await?.refuses(IN_FLIGHT);
        if is_complete {
            held.write("1\r\nb\r\n0\r\n\r\n").await?;
            assert_eq!(response.text().await?, "b");
            write().answer().await?.replays(200, "ab");
        } else {
            drop(held);
            assert!(response.text().await.is_err());
            write().answer().await?.refuses(IN_DOUBT);
        }
        assert_eq!(site.upstream.count(scope), 1);
    }
    Ok(())
}

async fn a_new_boundary_is_the_same_payload(site: &Site, gateway: &Gateway) -> Result<()> {
    let grant = site.grant("upload").await?;
    let upload = |boundary: &str, text: &str| {
        let part = format!("Content-Disposition: form-data; name=\"a\"\r\n\r\n{text}");
        gateway
            .write(&grant, "1")
            .header(
                "content-type",
                format!("multipart/form-data; boundary={boundary}"),
            )
            .body(format!("--{boundary}\r\n{part}\r\n--{boundary}--\r\n"))
            .answer()
    };
    let first = upload("one", "same").await?.is(200);
    upload("another", "same").await?.replays(200, &first.text);
    upload("one", "changed")
        .await?
        .refuses((422, "INTENT_REUSED"));
    Ok(())
}

async fn no_redirect_leads_around_the_gateway(site: &Site, gateway: &Gateway) -> Result<()> {
    let own = format!("{}/next?a=b", site.upstream.url);
    let foreign = format!("http://127.0.0.1:{}/next", site.port()?);
    for (scope, location, expected) in [("own", &own, "/next?a=b"), ("foreign", &foreign, &foreign)]
    {
        let grant = site.grant(scope).await?;
        let (caller, mut held) = site.open_call(gateway, &grant).await?;
        let headers = "Set-Cookie: a=b\r\nContent-Length: 0\r\nConnection: close";
        held.write(&format!(
            "HTTP/1.1 303 See Other\r\nLocation: {location}\r\n{headers}\r\n\r\n"
        ))
        .await?;
        let first = caller.await??.is(303);
        let replay = gateway
            .write(&grant, "open")
            .answer()
            .await?
            .replays(303, "");
        for (answer, cookie) in [(first, Some("a=b")), (replay, None)] {
            assert_eq!(answer.header("location"), Some(expected));
            assert_eq!(answer.header("set-cookie"), cookie);
        }
    }
    Ok(())
}
