//! What a browser sends for another site's page is refused. `interop/ui/foreign.ts` shows that a real
//! browser sends these headers.

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::json_client::{HttpResponse, JsonClient};

use super::permissions::tenants;

type Headers = &'static [(&'static str, &'static str)];

const FOREIGN: [Headers; 4] = [
    &[("sec-fetch-site", "cross-site")],
    &[("sec-fetch-site", "same-site")],
    &[("origin", "http://page.example")],
    &[("origin", "null")],
];
const REBOUND: Headers = &[("host", "page.example"), ("accept-language", "en")];

/// Sends a revoke's body as `text/plain`, which needs no preflight.
async fn send(listener: &JsonClient, line: &str, headers: Headers) -> Result<HttpResponse> {
    let (method, path) = line.split_once(' ').unwrap_or_default();
    let mut request = listener.request(method, path)?;
    if method == "POST" {
        request = request
            .header("content-type", "text/plain")
            .body(r#"{"scope": "a"}"#);
    }
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    listener.send(request).await
}

async fn every_route_refuses(cluster: &Cluster, headers: Headers) -> Result<()> {
    let (client, admin) = (cluster.client(1)?, cluster.admin(1)?);
    for (listener, line) in [
        (client, "POST /v1/revoke"),
        (client, "OPTIONS /v1/revoke"),
        (client, "POST /epochd.v1.EpochService/Revoke"),
        (client, "GET /v1/backup"),
        (client, "GET /readyz"),
        (admin, "GET /metrics"),
        (admin, "GET /ui"),
        (admin, "GET /ui/events"),
        (admin, "POST /ui/sign-in"),
        (admin, "POST /ui/sign-out"),
    ] {
        let refused = send(listener, line, headers).await?;
        refused.is_problem(403, "PERMISSION_DENIED")?;
        let names_step = refused.text.contains("Check how browsers reach a node");
        ensure!(names_step, "{line} {headers:?}: {}", refused.text);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_open_cluster_obeys_programs_under_any_name_and_no_foreign_page() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let client = cluster.client(1)?;
    let session = client.open("worker", "1h").await?;
    client.acquire("a", &session, 1).await?.ok()?;
    for headers in FOREIGN.into_iter().chain([REBOUND]) {
        every_route_refuses(&cluster, headers).await?;
    }
    let scope = client.get("/v1/scope", &[("scope", "a")]).await?.ok()?;
    assert_eq!(scope["holder"], "worker");

    const CURL: Headers = &[("host", "epochd.example.org")];
    const NODE_JS: Headers = &[
        ("host", "epochd.example.org"),
        ("accept-language", "*"),
        ("sec-fetch-mode", "cors"),
    ];
    for program in [CURL, NODE_JS] {
        send(client, "POST /v1/revoke", program).await?.ok()?;
    }
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_closed_cluster_refuses_a_foreign_page_even_with_an_operators_credential() -> Result<()> {
    let mut cluster = tenants().await?;
    for headers in FOREIGN {
        every_route_refuses(&cluster, headers).await?;
    }
    // A rebound page has no credential, so a closed cluster may have any name.
    let admin = cluster.admin(1)?;
    send(admin, "GET /ui", REBOUND).await?.ok_text()?;
    let rebound = send(&admin.with_token(None), "GET /ui", REBOUND).await?;
    assert_eq!(rebound.status, 401);
    cluster.unharmed()
}
