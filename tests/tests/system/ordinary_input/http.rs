//! Over JSON and gRPC.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use epoch_proto::v1;
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::json_client::{Answer, JsonClient};
use prost::Message as _;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tonic::codegen::http;

/// A cluster, a follower's client, and the session and epoch that hold the scope `held`.
async fn holding() -> Result<(Cluster, JsonClient, String, u64)> {
    let cluster = Cluster::start().await?;
    let follower = cluster.all_but(cluster.leader().await?)[0];
    let client = cluster.client(follower)?.clone();
    let session = client.open("holder", "1h").await?;
    let grant = client.acquire("held", &session, 1).await?.ok()?;
    Ok((cluster, client, session, number(&grant, "epoch")?))
}

fn refused(answer: &Answer, status: u16, cause: &str) -> Result<()> {
    let names_it = text(&answer.body, "detail")?.contains(cause);
    ensure!(
        answer.status == status && names_it,
        "expected {status}, {cause}: {answer:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_not_emptied_by_a_forgotten_value() -> Result<()> {
    const RECORD: &str = "/v1/record?scope=held";
    let (mut cluster, client, session, epoch) = holding().await?;
    let put = async |value: Option<Value>| {
        let mut body = json!({"sessionId": session, "epoch": epoch.to_string()});
        if let Some(value) = value {
            body["value"] = value;
        }
        client
            .raw("PUT", RECORD, None, body.to_string().into())
            .await
    };
    let stored = async || anyhow::Ok(client.get(RECORD, &[]).await?.ok()?["value"].clone());
    put(Some(json!("+/8="))).await?.ok()?;
    for forgotten in [None, Some(Value::Null)] {
        let answer = put(forgotten).await?;
        assert_eq!(
            (answer.status, &answer.body["field"]),
            (400, &json!("value"))
        );
        assert_eq!(stored().await?, "-_8");
    }
    put(Some(json!(""))).await?.ok()?;
    assert_eq!(stored().await?, "");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn durations_are_read_in_any_spelling_and_written_in_seconds() -> Result<()> {
    let (mut cluster, client, ..) = holding().await?;
    let open = async |ttl| {
        client
            .post("/v1/sessions", &json!({"holder": "h", "ttl": ttl}))
            .await
    };
    for (given, written) in [
        ("10s", "10s"),
        ("90s", "90s"),
        ("5m", "300s"),
        ("4.98s", "4s 980ms"),
        ("4.999999046325684s", "5s"),
    ] {
        assert_eq!(open(given).await?.ok()?["ttl"], written, "{given}");
    }
    refused(&open("5M").await?, 400, "write m for minutes")?;

    let session = client.open("other", "1h").await?;
    for (wait, id) in ["0.000412s", "250us", "1e-05s"].into_iter().zip(1_u64..) {
        let body = json!({"scope": "held", "sessionId": session, "requestId": id.to_string(), "wait": wait});
        let answer = client.post("/v1/acquire", &body).await?;
        assert_eq!(answer.reason(), Some("WAIT_EXPIRED"), "{answer:?}");
    }
    let path = format!("/v1/sessions/{session}/keepalive");
    let kept = client.post(&path, &json!({"progress": "7"})).await?.ok()?;
    assert_eq!(kept["ttl"], "3600s");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_is_read_or_what_is_wrong_with_it_is_named() -> Result<()> {
    const OPEN: &str = "{\"holder\": \"h\",\r\n\"ttl\": \"10s\"}\r\n";
    // `printf {} | gzip -n`
    const GZIP: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\xae\x05\0\x43\xbf\xa6\xa3\x02\0\0\0";
    let (mut cluster, client, ..) = holding().await?;
    let post = async |body: &[u8]| {
        client
            .raw("POST", "/v1/sessions", None, body.to_vec())
            .await
    };
    let with_bom = format!("\u{feff}{OPEN}");
    assert_eq!(post(with_bom.as_bytes()).await?.ok()?["holder"], "h");
    let utf16: Vec<_> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
    refused(&post(&utf16).await?, 400, "UTF-16")?;
    refused(&post(GZIP).await?, 400, "gzip")?;
    let declared = reqwest::Client::new().post(format!("{}/v1/sessions", client.url()));
    let declared = declared
        .header("content-encoding", "gzip")
        .body(GZIP)
        .send()
        .await?;
    let said = declared.text().await?;
    ensure!(
        said.contains("Content-Encoding") && said.contains("gzip"),
        "{said}"
    );
    refused(&post(&vec![b' '; 65 << 10]).await?, 413, "65536 bytes")?;

    for (path, body, field) in [
        ("/v1/sessions", json!({"holder": 7}), "holder"),
        ("/v1/sessions", json!({"ttl": 10}), "ttl"),
        ("/v1/acquire", json!({"audience": ["a", 1]}), "audience[1]"),
        (
            "/v1/limits",
            json!({"limits": {"waits": true}}),
            "limits.waits",
        ),
    ] {
        let answer = client.post(path, &body).await?;
        refused(&answer, 400, &format!("{field}: invalid type"))?;
        assert_eq!(answer.body["field"], field);
    }
    cluster.unharmed()
}

/// By bare HTTP/2: a gRPC library would end the call by its own timer.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_outlasts_its_grpc_timeout_is_deadline_exceeded() -> Result<()> {
    let (mut cluster, client, ..) = holding().await?;
    let wait = v1::AcquireRequest {
        scope: "held".to_owned(),
        session_id: client.open("other", "1h").await?,
        request_id: 1,
        wait: Some(epoch_proto::duration::from_ms(60_000)),
        ..v1::AcquireRequest::default()
    };
    let message = wait.encode_to_vec();
    let frame = [
        &[0],
        &u32::try_from(message.len())?.to_be_bytes()[..],
        &message,
    ]
    .concat();
    for node in cluster.clients() {
        let stream = TcpStream::connect(node.url().trim_start_matches("http://")).await?;
        let (calls, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);
        let request = http::Request::post(format!("{}/epochd.v1.EpochService/Acquire", node.url()))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", "50m");
        let (answer, mut body) = calls
            .ready()
            .await?
            .send_request(request.body(())?, false)?;
        body.send_data(Bytes::from(frame.clone()), true)?;
        let status =
            tonic::Status::from_header_map(answer.await?.headers()).context("no status")?;
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded, "{status}");
    }
    cluster.unharmed()
}
