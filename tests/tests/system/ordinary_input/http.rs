//! Ordinary input over JSON and gRPC.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::json_client::{HttpResponse, JsonClient};
use epoch_tests::raw_grpc;
use serde_json::json;
use tokio::net::TcpStream;
use tonic::codegen::http;

fn names_cause(response: &HttpResponse, status: u16, cause: &str) -> Result<()> {
    ensure!(
        response.status == status && text(&response.body, "detail")?.contains(cause),
        "expected {status} and {cause:?}: {response:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn requests_are_taken_as_clients_write_them_or_their_fault_is_named() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    // Call a follower, so that each request must also survive being forwarded.
    let client = cluster.client(cluster.all_but(cluster.leader().await?)[0])?;
    a_forgotten_value_empties_no_record(client).await?;
    durations_have_any_spelling(client).await?;
    a_bad_encoding_or_type_is_named(client).await?;
    for node in cluster.clients() {
        a_grpc_timeout_ends_a_wait(&node).await?;
    }
    cluster.unharmed()
}

/// Afterwards the scope named `held` is still held, which a later part of the test needs.
async fn a_forgotten_value_empties_no_record(client: &JsonClient) -> Result<()> {
    const RECORD: &str = "/v1/record?scope=held";
    let session = client.open("holder", "1h").await?;
    let epoch = &client.acquire("held", &session, 1).await?.ok()?["epoch"];
    for (value, status, stored) in [
        (r#", "value": "+/8=""#, 200, "-_8"),
        ("", 400, "-_8"),
        (r#", "value": null"#, 400, "-_8"),
        (r#", "value": """#, 200, ""),
    ] {
        let body = format!(r#"{{"sessionId": "{session}", "epoch": "{epoch}"{value}}}"#);
        let put = client.raw("PUT", RECORD, body).await?;
        ensure!(
            put.status == status && (status == 200 || put.body["field"] == "value"),
            "{put:?}"
        );
        assert_eq!(client.get(RECORD, &[]).await?.ok()?["value"], stored);
    }
    Ok(())
}

async fn durations_have_any_spelling(client: &JsonClient) -> Result<()> {
    let open = async |ttl| {
        client
            .post("/v1/sessions", &json!({"holder": "h", "ttl": ttl}))
            .await
    };
    for (given, written) in [
        ("90s", "90s"),
        ("5m", "300s"),
        ("4.98s", "4s 980ms"),
        ("4.999999046325684s", "5s"),
    ] {
        assert_eq!(open(given).await?.ok()?["ttl"], written, "{given}");
    }
    names_cause(&open("5M").await?, 400, "m for minutes")?;

    let session = client.open("other", "1h").await?;
    for (wait, id) in [("0.000412s", "1"), ("250us", "2"), ("1e-05s", "3")] {
        let body = json!({"scope": "held", "sessionId": session, "requestId": id, "wait": wait});
        let response = client.post("/v1/acquire", &body).await?;
        assert_eq!(response.reason(), Some("WAIT_EXPIRED"), "{response:?}");
    }
    let path = format!("/v1/sessions/{session}/keepalive");
    let renewed = client.post(&path, &json!({"progress": "7"})).await?.ok()?;
    assert_eq!(renewed["ttl"], "3600s");
    Ok(())
}

async fn a_bad_encoding_or_type_is_named(client: &JsonClient) -> Result<()> {
    const WITH_BOM: &str = "\u{feff}{\"holder\": \"h\",\r\n\"ttl\": \"10s\"}\r\n";
    // The output of `printf {} | gzip -n`.
    const GZIP: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\xae\x05\0\x43\xbf\xa6\xa3\x02\0\0\0";
    let post = async |body: &[u8]| client.raw("POST", "/v1/sessions", body).await;
    assert_eq!(post(WITH_BOM.as_bytes()).await?.ok()?["holder"], "h");
    let utf16: Vec<_> = WITH_BOM.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(post(&utf16).await?.ok()?["holder"], "h");
    names_cause(&post(&utf16[2..]).await?, 400, "the body")?;
    names_cause(&post(b"{\"holder\": \"caf\xe9\"}").await?, 400, "UTF-8")?;
    names_cause(&post(GZIP).await?, 400, "gzip")?;
    let declared = client
        .request("POST", "/v1/sessions")?
        .header("content-encoding", "gzip");
    names_cause(
        &client.send(declared.body(GZIP)).await?,
        400,
        "Content-Encoding",
    )?;
    names_cause(&post(&vec![b' '; 65 << 10]).await?, 413, "65536 bytes")?;

    for (path, body, field) in [
        ("/v1/sessions", r#"{"holder": 7}"#, "holder"),
        ("/v1/sessions", r#"{"ttl": 10}"#, "ttl"),
        ("/v1/acquire", r#"{"audience": ["a", 1]}"#, "audience[1]"),
        ("/v1/limits", r#"{"limits": {"waits": []}}"#, "limits.waits"),
    ] {
        let response = client.raw("POST", path, body).await?;
        names_cause(&response, 400, &format!("{field}: invalid type"))?;
        assert_eq!(response.body["field"], field);
    }
    Ok(())
}

/// Some proxies send an empty DATA frame between a request's message and its end. The h2 crate
/// allows one empty frame after each frame with data. It tolerates 100 empty frames beyond those,
/// and then closes the connection.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn a_connection_serves_on_after_hundreds_of_empty_data_frames() -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let url = cluster.client(1)?.url();
    let message = raw_grpc::request("EpochService.Get", json!({"scope": "a"}))?;
    let length = u32::try_from(message.len())?.to_be_bytes();
    let stream = TcpStream::connect(url.trim_start_matches("http://")).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    for _ in 0..250 {
        let request = http::Request::post(format!("{url}/epochd.v1.EpochService/Get"))
            .header("content-type", "application/grpc")
            .body(())?;
        let (response, mut body) = sender.clone().ready().await?.send_request(request, false)?;
        body.send_data([&[0], &length[..], &message].concat().into(), false)?;
        body.send_data(bytes::Bytes::new(), false)?;
        body.send_data(bytes::Bytes::new(), true)?;
        let mut answer = response.await?.into_body();
        while answer.data().await.transpose()?.is_some() {}
        assert_eq!(
            answer.trailers().await?.context("no trailers")?["grpc-status"],
            "0"
        );
    }
    Ok(())
}

/// Uses bare HTTP/2, because a gRPC library would end the call by its own timer.
async fn a_grpc_timeout_ends_a_wait(node: &JsonClient) -> Result<()> {
    let session = node.open("other", "1h").await?;
    let wait = json!({"scope": "held", "session_id": session, "request_id": 1, "wait": "1m"});
    let message = raw_grpc::request("EpochService.Acquire", wait)?;
    let length = u32::try_from(message.len())?.to_be_bytes();
    let stream = TcpStream::connect(node.url().trim_start_matches("http://")).await?;
    let (sender, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let request = http::Request::post(format!("{}/epochd.v1.EpochService/Acquire", node.url()))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "50m")
        .body(())?;
    let (response, mut body) = sender.ready().await?.send_request(request, false)?;
    body.send_data([&[0], &length[..], &message].concat().into(), true)?;
    let status = tonic::Status::from_header_map(response.await?.headers());
    assert_eq!(
        status.context("no status")?.code(),
        tonic::Code::DeadlineExceeded
    );
    Ok(())
}
