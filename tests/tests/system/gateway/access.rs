//! This file tests who may use the gateway's own credential for the upstream without writing.

use anyhow::Result;
use epoch_tests::clock;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::answer::{Call as _, SUPERSEDED, UNCERTIFIED};
use super::credentials::{acceptor, bound, identity};
use super::process::{Gateway, http};
use super::site::Site;
use super::upstream::Upstream;

const STEP: &str = r#"(upgrade step "Read with a certificate" in the changelog of 0.3.0)"#;
const ROUTES: &str = "header_file = 'headers'
route = [
    { path = '/search', read_only = true },
    { path = '/pay', scope = 'pay', proof = true },
    { path = '/{id}', scope = 'jobs/{id}' },
]
";
const TOOLS: &str =
    "mcp = true\nheader_file = 'headers'\nscope_prefix = 'jobs/'\nread_only_tools = 'look'\n";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_gateways_credential_serves_only_a_holder_of_its_scopes() -> Result<()> {
    let mut site = Site::sqlite().await?;
    site.put("headers", "X-Key: secret\n")?;
    every_read_needs_a_certificate(&site).await?;
    every_mcp_message_needs_a_certificate(&site).await?;
    a_tls_certificate_is_a_credential_too(&mut site).await?;
    site.unharmed()
}

fn reads(gateway: &Gateway) -> Result<[RequestBuilder; 4]> {
    let http = http().build()?;
    Ok([
        (Method::GET, "private"),
        (Method::HEAD, "private"),
        (Method::OPTIONS, "private"),
        (Method::POST, "search"),
    ]
    .map(|(method, path)| http.request(method, gateway.url(path))))
}

async fn every_read_needs_a_certificate(site: &Site) -> Result<()> {
    let gateway = site.gateway(ROUTES).await?;
    let (old, foreign) = (site.grant("jobs/1").await?, site.grant("other/1").await?);
    let new = site.successor(&old).await?;
    gateway.barrier(&new).answer().await?.is(200);
    let (key, copied) = bound(site, "pay").await?;
    for (certificate, (status, reason)) in [
        (None, UNCERTIFIED),
        (Some("a.b.c"), UNCERTIFIED),
        (Some(&*foreign.certificate), UNCERTIFIED),
        (Some(&*copied), UNCERTIFIED),
        (Some(&*old.certificate), SUPERSEDED),
    ] {
        for read in reads(&gateway)? {
            // Without a credential of the gateway's, this header skips the barrier.
            let mut read = read.header("epoch-expected-revision", (1_u64 << 53) - 1);
            if let Some(certificate) = certificate {
                read = read.header("epoch-certificate", certificate);
            }
            let answer = read.answer().await?;
            assert_eq!((answer.status, answer.reason()), (status, Some(reason)));
        }
    }
    let refusal = gateway.get("private").answer().await?.json();
    assert!(
        refusal["detail"]
            .as_str()
            .is_some_and(|it| it.ends_with(STEP))
    );
    assert_eq!(site.upstream.requests().len(), 0);

    let now_s = clock::unix_ms() / 1_000;
    let proof = key.proof("GET", &gateway.url("private"), &copied, now_s, "1");
    let proven = gateway.get("private").header("epoch-proof", proof);
    let open = site
        .gateway(&format!("without_certificate = 'read'\n{ROUTES}"))
        .await?;
    for read in [
        gateway
            .get("private")
            .header("epoch-certificate", &new.certificate),
        proven.header("epoch-certificate", &copied),
        open.get("private"),
    ] {
        read.answer().await?.is(200);
        assert_eq!(site.upstream.last()?.headers("x-key"), ["secret"]);
    }
    Ok(())
}

fn message(gateway: &Gateway, method: &str, params: &Value) -> RequestBuilder {
    let message = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
    gateway.post("mcp").json(&message)
}

/// What a client sends without a grant.
fn connecting(gateway: &Gateway) -> Result<Vec<RequestBuilder>> {
    let post = |message: Value| gateway.post("mcp").json(&message);
    Ok(vec![
        message(gateway, "initialize", &json!({})),
        message(gateway, "tools/list", &json!({})),
        message(gateway, "tasks/get", &json!({"taskId": "t"})),
        post(json!({"jsonrpc": "2.0", "method": "notifications/initialized"})),
        post(json!({"jsonrpc": "2.0", "id": 1, "result": {}})),
        gateway.get("mcp"),
        http().build()?.delete(gateway.url("mcp")),
    ])
}

fn reading(gateway: &Gateway) -> Vec<RequestBuilder> {
    let without_id = json!({"jsonrpc": "2.0", "id": null, "method": "resources/read"});
    vec![
        message(gateway, "tools/call", &json!({"name": "look"})),
        message(gateway, "resources/read", &json!({"uri": "a"})),
        message(gateway, "tasks/list", &json!({})),
        gateway.post("mcp").json(&without_id),
    ]
}

async fn every_mcp_message_needs_a_certificate(site: &Site) -> Result<()> {
    let closed = site.gateway(TOOLS).await?;
    let open = site
        .gateway(&format!("{TOOLS}without_certificate = 'connect'"))
        .await?;
    let before = site.upstream.requests().len();
    let beside = vec![closed.get("private"), open.get("private")];
    let refused = [
        connecting(&closed)?,
        reading(&closed),
        reading(&open),
        beside,
    ];
    for request in refused.into_iter().flatten() {
        let text = request.answer().await?.text;
        assert!(
            text.contains(UNCERTIFIED.1) && text.contains("upgrade step"),
            "{text}"
        );
    }
    assert_eq!(site.upstream.requests().len(), before);

    let grant = site.grant("jobs/2").await?;
    let certified = connecting(&closed)?.into_iter().chain(reading(&closed));
    let certified = certified.map(|it| it.header("epoch-certificate", &grant.certificate));
    let meta = json!({"uri": "a", "_meta": {"epochd/certificate": grant.certificate}});
    let in_meta = message(&open, "resources/read", &meta);
    for request in certified.chain(connecting(&open)?).chain([in_meta]) {
        let caller = request.start();
        let held = site.upstream.held("mcp").await?;
        assert_eq!(held.request.headers("x-key"), ["secret"]);
        held.answer(200, "{}").await?;
        caller.await??.is(200);
    }
    Ok(())
}

async fn a_tls_certificate_is_a_credential_too(site: &mut Site) -> Result<()> {
    let tls = identity(site, "tls")?;
    site.upstream = Upstream::start(0, Some(acceptor(&tls, &tls)?)).await?;
    let settings = "upstream_ca = 'tls.pem'\nupstream_cert = 'tls.pem'\nupstream_key = 'tls.key'";
    let gateway = site.gateway(&format!("scope = 'a'\n{settings}")).await?;
    gateway.get("private").answer().await?.refuses(UNCERTIFIED);
    assert_eq!(site.upstream.requests().len(), 0);
    Ok(())
}
