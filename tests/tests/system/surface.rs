//! This file tests the JSON API field by field, because scripts depend on its shape.
//! `tests/scenarios` covers what each command does to the state.

mod cluster;
mod grpc;
mod newcomer;

use anyhow::{Result, ensure};
use epoch_core::{SessionId, Verifier};
use epoch_tests::cluster::{number, text};
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use epoch_tests::{clock, load};
use serde_json::{Value, json};

/// Checks that a document has exactly these fields, which are separated by spaces.
#[track_caller]
fn assert_fields(document: &Value, names: &str) {
    let found = document.as_object().into_iter().flatten();
    let mut found: Vec<_> = found.map(|(name, _)| name.as_str()).collect();
    let mut names: Vec<_> = names.split(' ').collect();
    found.sort_unstable();
    names.sort_unstable();
    assert_eq!(found, names);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn sessions_grants_lists_and_records_have_their_documented_form() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (client, verifier) = (shell.http()?, load::verifier(&shell.cluster).await?);
    sessions(&client).await?;
    grants(&client, &verifier).await?;
    lists(&client).await?;
    records(&client).await?;
    shell.cluster.unharmed()
}

async fn sessions(client: &JsonClient) -> Result<()> {
    let open_id = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11";
    let mut open = json!({"holder": "writer", "ttl": "60s", "open_id": open_id});
    let session = client.post("/v1/sessions", &open).await?.ok()?;
    let id = text(&session, "session_id")?;
    let parsed: SessionId = id.parse()?;
    assert_eq!(parsed.open_id.to_string(), open_id);
    let hash = parsed.hash().to_string();
    let expected = json!({"session_id": id, "session": hash, "holder": "writer", "ttl": "60s"});
    assert_eq!(session, expected);
    assert_eq!(client.post("/v1/sessions", &open).await?.ok()?, session);
    open["holder"] = json!("another");
    let reused = client.post("/v1/sessions", &open).await?;
    reused.is_problem(422, "REQUEST_ID_REUSED")?;

    let (path, keepalive) = (
        format!("/v1/sessions/{id}"),
        format!("/v1/sessions/{id}/keepalive"),
    );
    let renewed = client.raw("POST", &keepalive, "").await?.ok()?;
    assert_eq!(
        renewed,
        json!({"session_id": id, "ttl": "60s", "grants_differ": false})
    );
    for closed in [true, false] {
        let response = client.raw("DELETE", &path, "").await?.ok()?;
        assert_eq!(response, json!({ "closed": closed }));
    }
    let late = client.raw("POST", &keepalive, "").await?;
    late.is_problem(404, "SESSION_EXPIRED")
}

async fn grants(client: &JsonClient, verifier: &Verifier) -> Result<()> {
    let (session, other) = (
        client.open("writer", "1h").await?,
        client.open("other", "1h").await?,
    );
    let grant = client.acquire("a", &session, 1).await?.ok()?;
    assert_fields(
        &grant,
        "scope epoch holder session_id certificate incarnation position",
    );
    assert_fields(&grant["position"], "group term leader index offset");
    assert_eq!(grant["session_id"], session);
    let epoch = number(&grant, "epoch")?;
    let named = json!({"scope": "a", "epoch": epoch, "session_id": session});
    let fresh = client.post("/v1/certify", &named).await?.ok()?;
    assert_fields(&fresh, "certificate");
    for certificate in [text(&grant, "certificate")?, text(&fresh, "certificate")?] {
        ensure!(certificate.len() < 1_024, "too long: {certificate}");
        let verified = verifier.verify(certificate, clock::unix_ms())?;
        assert_eq!(
            (verified.scope().as_str(), verified.epoch().get()),
            ("a", epoch)
        );
        assert_eq!(
            verified.grant().map(|grant| grant.holder.as_str()),
            Some("writer")
        );
        assert_eq!(grant["incarnation"], verified.incarnation().to_string());
        assert_eq!(grant["position"], json!(verified.fence().position));
    }
    let mut state = json!({
        "scope": "a", "held": true, "delayed": false, "waiting": 0, "queue": [], "epoch": epoch,
        "holder": "writer", "position": grant["position"], "granted_ms": epoch >> 10,
        "session": session.parse::<SessionId>()?.hash().to_string(),
    });
    assert_eq!(client.scope("a").await?, state);

    client
        .acquire("a", &other, 1)
        .await?
        .is_problem(409, "SCOPE_HELD")?;
    client
        .release("a", &other, epoch)
        .await?
        .is_problem(403, "PERMISSION_DENIED")?;
    for released in [true, false] {
        let response = client.post("/v1/release", &named).await?.ok()?;
        assert_eq!(response, json!({ "released": released }));
    }
    let late = client.post("/v1/certify", &named).await?;
    late.is_problem(412, "EPOCH_SUPERSEDED")?;
    state = json!({"scope": "a", "held": false, "delayed": false, "waiting": 0, "queue": []});
    assert_eq!(client.scope("a").await?, state);

    let next = number(&client.acquire("a", &other, 1).await?.ok()?, "epoch")?;
    let revoke = async |epoch| {
        client
            .post("/v1/revoke", &json!({"scope": "a", "epoch": epoch}))
            .await
    };
    revoke(epoch).await?.is_problem(412, "EPOCH_SUPERSEDED")?;
    let revoked = revoke(next).await?.ok()?;
    assert_fields(&revoked, "scope epoch certificate");
    let barrier = verifier.verify(text(&revoked, "certificate")?, clock::unix_ms())?;
    ensure!(barrier.grant().is_none() && barrier.epoch().get() > next);
    assert_eq!(revoked["epoch"], barrier.epoch().get());
    Ok(())
}

/// Checks the listing of scopes whose names look alike but differ. `alike` has those names in byte
/// order.
async fn lists(client: &JsonClient) -> Result<()> {
    let longest = format!("r/{}", "x".repeat(510));
    let alike = [
        "r/ café",
        "r//café",
        "r/Café",
        "r/caf",
        "r/cafe\u{301}",
        "r/café",
        "r/café/",
    ];
    let session = client.open("writer", "1h").await?;
    let mut held = Vec::new();
    for (scope, request_id) in alike.into_iter().chain([&*longest]).zip(1..) {
        let grant = client.acquire(scope, &session, request_id).await?.ok()?;
        assert_eq!(client.scope(scope).await?["epoch"], grant["epoch"]);
        held.push(json!([scope, grant["epoch"]]));
    }
    for limit in [1, 5, 8, 1_000] {
        let rows = client.scopes("r/", limit).await?;
        let rows = rows.iter().map(|row| json!([row["scope"], row["epoch"]]));
        assert_eq!(rows.collect::<Vec<_>>(), held, "in pages of {limit}");
    }
    for (query, count, fields) in [
        (("limit", "5"), 5, "scopes cursor next_page"),
        (("prefix", "r/café"), 2, "scopes cursor"),
        (("prefix", "nothing/"), 0, "scopes cursor"),
    ] {
        let page = client.get("/v1/scopes", &[query]).await?.ok()?;
        assert_eq!(page["scopes"].as_array().map(Vec::len), Some(count));
        assert_fields(&page, fields);
    }
    Ok(())
}

async fn records(client: &JsonClient) -> Result<()> {
    const RECORD: &str = "/v1/record?scope=record";
    let session = client.open("writer", "1h").await?;
    let epoch = &client.acquire("record", &session, 1).await?.ok()?["epoch"];
    let write = async |method, mut body: Value| {
        (body["session_id"], body["epoch"]) = (json!(session), epoch.clone());
        client.raw(method, RECORD, body.to_string()).await
    };
    // Concurrent puts share a batch, and one intent still takes effect once.
    let puts = (0..50).map(|_| write("PUT", json!({"value": "AQ", "intent_id": "pay-7"})));
    let puts = futures::future::try_join_all(puts).await?;
    let record = client.get(RECORD, &[]).await?.ok()?;
    let revision = number(&record, "revision")?;
    let expected = json!({"scope": "record", "value": "AQ", "revision": revision, "epoch": epoch});
    assert_eq!(record, expected);
    let count = |replayed| {
        let expected = json!({"revision": revision, "replayed": replayed});
        puts.iter().filter(|put| put.body == expected).count()
    };
    assert_eq!((count(false), count(true)), (1, 49), "{puts:?}");

    let stale = write("PUT", json!({"value": "Ag", "expected_revision": 0}));
    stale.await?.is_problem(412, "REVISION_MISMATCH")?;
    let deleted = write("DELETE", json!({ "expected_revision": revision }));
    let deleted = deleted.await?.ok()?;
    assert_fields(&deleted, "revision deleted replayed");
    assert_eq!(deleted["deleted"], true);
    Ok(())
}
