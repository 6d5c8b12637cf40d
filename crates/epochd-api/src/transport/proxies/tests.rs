use std::future::{pending, poll_fn};

use http_body::Body as _;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::*;
use crate::transport::deadline::Deadline;

const ACQUIRE: &str = "/epochd.v1.EpochService/Acquire";
const BACKUP: &str = "/epochd.v1.ClusterService/Backup";

fn request(path: &str, headers: &[(&str, &str)]) -> Request {
    let mut request = axum::http::Request::post(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(Body::empty()).unwrap()
}

fn message() -> Response {
    Response::new(Body::new(axum::body::Body::from("message")))
}

fn code(headers: &HeaderMap) -> Option<Code> {
    Status::from_header_map(headers).map(|status| status.code())
}

/// Returns what a client receives from a gRPC call that takes 100 s. Each part is prefixed with the
/// second at which it arrived.
async fn received(path: &str, headers: &[(&str, &str)], reply: Response) -> Vec<String> {
    let began = Instant::now();
    let at = |part: String| format!("{} {part}", began.elapsed().as_secs());
    let request = request(
        path,
        &[headers, &[("content-type", "application/grpc")]].concat(),
    );
    let call = Box::pin(async {
        sleep(Duration::from_secs(100)).await;
        Ok(reply)
    });
    let (head, mut body) = Deadline::of_client(&request).limit(call).await.into_parts();
    let mut parts = vec![at(format!("head {:?}", code(&head.headers)))];
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        parts.push(at(match frame.unwrap().into_data() {
            Ok(data) if data == EMPTY_MESSAGE => "empty".to_owned(),
            Ok(data) => String::from_utf8(data.into()).unwrap(),
            Err(frame) => format!("end {:?}", code(frame.trailers_ref().unwrap())),
        }));
    }
    parts
}

#[tokio::test(start_paused = true)]
async fn a_long_acquire_sends_its_head_between_the_time_outs_of_haproxy_and_nginx() {
    let granted = received(ACQUIRE, &[], message()).await;
    assert_eq!(granted, ["55 head None", "100 message"]);
    let refused = received(ACQUIRE, &[], Status::aborted("").into_http()).await;
    assert_eq!(refused, ["55 head None", "100 end Some(Aborted)"]);
    let other = received("/epochd.v1.EpochService/List", &[], message()).await;
    assert_eq!(other, ["100 head None", "100 message"]);
}

#[tokio::test(start_paused = true)]
async fn the_callers_deadline_holds_before_and_after_the_head() {
    let before = received(ACQUIRE, &[("grpc-timeout", "20S")], message()).await;
    assert_eq!(before, ["20 head Some(DeadlineExceeded)"]);
    let after = received(ACQUIRE, &[("grpc-timeout", "70S")], message()).await;
    assert_eq!(after, ["55 head None", "70 end Some(DeadlineExceeded)"]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_backup_sends_empty_messages_until_it_begins() {
    let parts = received(BACKUP, &[], message()).await;
    let expected = "27 head None, 27 empty, 55 empty, 82 empty, 100 message";
    assert_eq!(parts.join(", "), expected);
}

#[tokio::test(start_paused = true)]
async fn a_header_names_another_time_out_and_is_refused_if_malformed() {
    for (timeout, head) in [
        ("30s", "25 head None"),
        ("4s", "2 head None"),
        ("1h", "100 head None"),
        ("30", "0 head Some(InvalidArgument)"),
        ("0", "0 head Some(InvalidArgument)"),
        ("1000y", "0 head Some(InvalidArgument)"),
    ] {
        let parts = received(ACQUIRE, &[(TIMEOUT_HEADER, timeout)], message()).await;
        assert_eq!(parts[0], head, "{timeout}");
    }
}

async fn proxy_of(version: Version, headers: &[(&str, &str)]) -> JsonProxy {
    let (mut parts, _body) = request("/v1/acquire", headers).into_parts();
    parts.version = version;
    let proxy = JsonProxy::from_request_parts(&mut parts, &()).await;
    proxy.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_long_json_call_is_ended_only_behind_a_proxy() {
    let direct = proxy_of(Version::HTTP_11, &[("connection", "close")]).await;
    assert!(!direct.cuts(Duration::from_hours(24)));
    let call = direct.limit(pending(), "retry");
    let ended = tokio::time::timeout(Duration::from_hours(24), call).await;
    assert!(ended.is_err());

    let nginx = proxy_of(Version::HTTP_10, &[]).await;
    let forwarded = proxy_of(Version::HTTP_11, &[("x-forwarded-for", "10.0.0.1")]).await;
    assert_eq!(forwarded, nginx);
    assert!(!nginx.cuts(Duration::from_secs(55)) && nginx.cuts(Duration::from_secs(56)));
    let began = Instant::now();
    let reply = nginx.limit(pending(), "retry").await;
    assert_eq!(began.elapsed().as_secs(), 55);
    assert_eq!(reply.status(), StatusCode::SERVICE_UNAVAILABLE);
}
