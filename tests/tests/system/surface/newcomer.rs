//! This file tests what the author of a worker without our libraries meets first.

use anyhow::{Context as _, Result};
use epoch_proto::detail_of;
use epoch_tests::caller::channel;
use epoch_tests::cluster::text;
use epoch_tests::json_client::JsonClient;
use epoch_tests::raw_grpc::{self, request};
use epoch_tests::shell::Shell;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_guides_a_worker_without_a_library() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let client = shell.http()?;
    the_root_links_to_the_description(&client).await?;
    a_call_without_a_session_says_how_to_open_one(&client).await?;
    a_keepalive_needs_no_body(&client).await?;
    shell.cluster.unharmed()
}

async fn the_root_links_to_the_description(client: &JsonClient) -> Result<()> {
    let root = client.request("GET", "/")?.send().await?;
    let root = root.error_for_status()?;
    let link = root.headers().get("link").context("no link")?.to_str()?;
    let target = link.strip_suffix(r#">; rel="service-desc""#);
    let target = target.and_then(|target| target.strip_prefix('<'));
    let url = root.url().join(target.context("another kind of link")?)?;
    let description = client.get(url.path(), &[]).await?.ok()?;
    assert_eq!(description["info"]["title"], "epochd");
    assert!(root.text().await?.contains(url.path()));
    Ok(())
}

async fn a_call_without_a_session_says_how_to_open_one(client: &JsonClient) -> Result<()> {
    let channel = channel(client.url())?;
    let acquire = json!({"scope": "s", "request_id": 1});
    let many = json!({"scopes": ["s"], "request_id": 1});
    let invented = json!({"scope": "s", "session_id": "worker-1", "request_id": 1});
    let grant = json!({"scope": "s", "epoch": 1});
    for (method, path, fields) in [
        ("Acquire", "/v1/acquire", &json!({"scope": "s"})),
        ("Acquire", "/v1/acquire", &invented),
        ("AcquireMany", "/v1/acquire-many", &many),
        ("CancelWait", "/v1/cancel-wait", &acquire),
        ("Certify", "/v1/certify", &grant),
        ("Release", "/v1/release", &grant),
    ] {
        let response = client.post(path, fields).await?;
        response.is_problem(400, "INVALID_ARGUMENT")?;
        assert_eq!(response.body["field"], "session_id", "{response:?}");
        let detail = text(&response.body, "detail")?;
        assert!(detail.contains("POST /v1/sessions"), "{detail}");

        let call = format!("EpochService.{method}");
        let answer = raw_grpc::call(&channel, &call, request(&call, fields.clone())?, None).await?;
        let status = answer.err().with_context(|| format!("{call} succeeded"))?;
        assert_eq!(detail_of(&status, "field").as_deref(), Some("session_id"));
        assert!(status.message().contains("SessionService.Open"), "{status}");
    }
    for field in ["holder", "ttl"] {
        let as_one_call = json!({"scope": "s", field: "10s"});
        let response = client.post("/v1/acquire", &as_one_call).await?;
        response.is_problem(400, "INVALID_ARGUMENT")?;
        assert_eq!(response.body["field"], field);
        assert!(response.text.contains("POST /v1/sessions"), "{response:?}");
    }
    Ok(())
}

async fn a_keepalive_needs_no_body(client: &JsonClient) -> Result<()> {
    let session = client.open("worker", "60s").await?;
    let path = format!("/v1/sessions/{session}/keepalive");
    // Go's `json.Marshal(nil)` writes `null`, and its `json.Encoder` adds a newline.
    for body in ["", "{}", "null", "null\n", "\u{feff} null\r\n", "\n"] {
        let renewed = client.raw("POST", &path, body).await?.ok()?;
        assert_eq!(renewed["ttl"], "60s", "{body:?}");
    }
    Ok(())
}
