//! Bad input over gRPC.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use epoch_core::Reason;
use epoch_proto::{grpc_code, reason_of, v1};
use epoch_tests::caller::channel;
use epoch_tests::raw_grpc::{self, request};
use prost::Message as _;
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{HeldScope, UNKNOWN_SESSION};

const OPEN: &str = "SessionService.Open";
const KEEP_ALIVE: &str = "SessionService.KeepAlive";
const ACQUIRE: &str = "EpochService.Acquire";

async fn refusal(channel: &Channel, call: &str, message: impl Into<Bytes>) -> Result<Status> {
    let result = raw_grpc::call(channel, call, message.into(), None).await?;
    result.err().with_context(|| format!("{call} succeeded"))
}

/// Returns requests that have one bad field, for each call. Some have durations that cannot be
/// written in JSON.
fn invalid_requests(session: &str) -> Result<Vec<(&'static str, Bytes)>> {
    let grant = |epoch: u64| json!({"scope": "held", "session_id": session, "epoch": epoch});
    let mut requests = Vec::new();
    for (call, fields) in [
        (OPEN, json!({"holder": "h"})),
        ("SessionService.Close", json!({"session_id": "x"})),
        (ACQUIRE, json!({})),
        ("EpochService.Release", grant(0)),
        ("EpochService.Certify", grant(1 << 53)),
        (
            "EpochService.Revoke",
            json!({"scope": "held", "epoch": u64::MAX}),
        ),
        ("EpochService.Get", json!({"scope": "s".repeat(60 << 10)})),
        ("EpochService.List", json!({"limit": 1_001})),
    ] {
        requests.push((call, request(call, fields)?));
    }
    for (seconds, nanos) in [
        (-1, 0),
        (1, -1),
        (1, i32::MAX),
        (i64::MAX, 0),
        (i64::MIN, i32::MIN),
    ] {
        let open = v1::OpenRequest {
            holder: "h".to_owned(),
            ttl: Some(prost_types::Duration { seconds, nanos }),
            ..v1::OpenRequest::default()
        };
        requests.push((OPEN, open.encode_to_vec().into()));
    }
    Ok(requests)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn bad_fields_messages_and_methods_are_refused() -> Result<()> {
    let node = HeldScope::start().await?;
    let channel = &channel(node.client.url())?;
    let has_reason = |status: &Status, reason| {
        status.code() == grpc_code(reason) && reason_of(status) == Some(reason)
    };
    for (call, message) in invalid_requests(&node.session)? {
        let status = refusal(channel, call, message).await?;
        assert!(
            has_reason(&status, Reason::InvalidArgument),
            "{call}: {status}"
        );
    }
    let unknown = json!({"scope": "s", "session_id": UNKNOWN_SESSION, "request_id": 1});
    let status = refusal(channel, ACQUIRE, request(ACQUIRE, unknown)?).await?;
    assert!(has_reason(&status, Reason::SessionExpired), "{status}");

    // The stream stays open for other sessions, and does not echo the malformed id.
    let keepalive = request(KEEP_ALIVE, json!({"session_id": "x"}))?;
    let response = raw_grpc::call(channel, KEEP_ALIVE, keepalive, None).await??;
    let response = v1::KeepAliveResponse::decode(response)?;
    assert_eq!(
        (response.reason(), &*response.session_id),
        ("INVALID_ARGUMENT", "")
    );

    // The following requests never reach epochd's own code, so their refusals have a gRPC code but
    // no reason.
    for call in [ACQUIRE, KEEP_ALIVE] {
        let large = request(call, json!({"session_id": "s".repeat(64 << 10)}))?;
        assert_eq!(
            refusal(channel, call, large).await?.code(),
            Code::OutOfRange
        );
    }
    refusal(channel, ACQUIRE, vec![0; 8 << 20]).await?;
    for garbage in [
        &[0xff; 16][..],
        b"\x0a\x7f",
        b"\x0a\x02\xff\xfe",
        &[0x1b; 4_096],
    ] {
        let code = refusal(channel, ACQUIRE, garbage).await?.code();
        assert!(
            matches!(code, Code::Internal | Code::InvalidArgument),
            "{code}"
        );
    }
    for call in ["EpochService.NoSuch", "NoSuchService.Get"] {
        assert_eq!(
            refusal(channel, call, "").await?.code(),
            Code::Unimplemented
        );
    }
    node.finish().await
}
