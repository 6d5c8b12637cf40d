//! This file tests the gateway layer on top of a scripted HTTP client, which opens no connection.

use std::future::ready;
use std::io;
use std::sync::Mutex;

use hyper::{Request, Response};
use serde_json::json;
use tower::util::BoxCloneService;
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::*;

const GATEWAY: &str = "https://gateway.test";

type Answer = io::Result<Response<String>>;
type Http = GatewayService<BoxCloneService<Request<String>, Response<String>, io::Error>>;
type Sent = Arc<Mutex<Vec<Request<String>>>>;

/// Builds an HTTP client that calls `answer` for each request, passing the request's number (from
/// 1).
fn scripted(
    grant: &Grant,
    answer: impl Fn(usize) -> Answer + Clone + Send + 'static,
) -> (Http, Sent) {
    let sent = Sent::default();
    let requests = Arc::clone(&sent);
    let inner = service_fn(move |request| {
        let mut requests = requests.lock().unwrap();
        requests.push(request);
        ready(answer(requests.len()))
    });
    let layer = GatewayLayer::new(GATEWAY, grant).unwrap();
    (layer.layer(inner.boxed_clone()), sent)
}

fn refusal(reason: &str) -> Answer {
    let head = Response::builder()
        .status(409)
        .header("epoch-reason", reason);
    Ok(head.body(json!({ "detail": "why" }).to_string()).unwrap())
}

async fn post(http: &Http, url: &str) -> Result<Response<String>, Error> {
    let request = Request::post(url).body(String::new()).unwrap();
    http.clone().oneshot(request).await
}

#[tokio::test(start_paused = true)]
async fn only_the_gateways_origin_gets_the_certificate_and_can_refuse() {
    let (_node, _session, grant) = node_and_grant().await;
    let (http, sent) = scripted(&grant, |_| refusal("INTENT_REUSED"));
    for (url, is_gateway) in [
        ("https://gateway.test/mail?to=x", true),
        ("HTTPS://Gateway.test:443", true),
        ("http://gateway.test/", false),
        ("http://gateway.test:443/", false),
        ("https://gateway.test:8443/", false),
        ("https://gateway.test.other.test/", false),
        ("https://gateway.test@other.test/", false),
        ("/mail", false),
    ] {
        assert_eq!(post(&http, url).await.is_err(), is_gateway, "{url}");
        let request = sent.lock().unwrap().pop().unwrap();
        if is_gateway {
            let shown = &request.headers()["epoch-certificate"];
            assert!(shown.is_sensitive() && *shown == *grant.certificate());
        } else {
            assert!(request.headers().is_empty(), "{url}");
        }
    }
    for url in [
        "",
        "gateway.test:7680",
        "ftp://gateway.test",
        "http://u@gateway.test",
    ] {
        assert_eq!(kind(GatewayLayer::new(url, &grant)), ErrorKind::Usage);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_an_error_and_an_ended_grant_sends_nothing_more() {
    for (reason, ends, unknown) in [
        ("EPOCH_SUPERSEDED", true, false),
        ("INCARNATION_VOID", true, false),
        ("CALL_IN_DOUBT", false, true),
        ("NOT_FORWARDED", false, false),
        ("OF_A_NEWER_GATEWAY", false, true),
    ] {
        let (_node, _session, grant) = node_and_grant().await;
        let (http, sent) = scripted(&grant, move |_| refusal(reason));
        let error = post(&http, GATEWAY).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("the gateway answered {reason}: why")
        );
        assert_eq!(error.reason(), Reason::parse(reason));
        assert_eq!((grant.is_lost(), error.outcome_unknown()), (ends, unknown));
        post(&http, GATEWAY).await.unwrap_err();
        assert_eq!(sent.lock().unwrap().len(), if ends { 1 } else { 2 });
        assert_eq!(grant.tool_meta("send", None).is_err(), ends);
    }
}

#[tokio::test(start_paused = true)]
async fn a_barrier_outlasts_transient_failures() {
    let (_node, _session, grant) = node_and_grant().await;
    let (mut http, _sent) = scripted(&grant, |attempt| match attempt {
        1 => Err(io::ErrorKind::ConnectionRefused.into()),
        2 => refusal("NOT_FORWARDED"),
        3 => refusal("CALL_IN_FLIGHT"),
        _ => Ok(Response::new(
            json!({ "scope": "s", "raised": true }).to_string(),
        )),
    });
    let barrier = tokio::spawn(async move { http.barrier(TTL).await });
    assert!(barrier.await.unwrap().unwrap().raised);
}

#[tokio::test(start_paused = true)]
async fn a_barrier_fails_at_its_deadline_at_a_doubt_and_without_a_receipt() {
    let (_node, _session, grant) = node_and_grant().await;
    for (reason, expected) in [
        (
            "CALL_IN_FLIGHT",
            ErrorKind::Unavailable(Some(Reason::CallInFlight)),
        ),
        ("CALL_IN_DOUBT", ErrorKind::Refused(Reason::CallInDoubt)),
    ] {
        let (mut http, _sent) = scripted(&grant, move |_| refusal(reason));
        assert_eq!(kind(http.barrier(TTL).await), expected);
    }
    let (mut http, _sent) = scripted(&grant, |_| Ok(Response::new("{}".to_owned())));
    assert!(matches!(
        kind(http.barrier(TTL).await),
        ErrorKind::Protocol(_)
    ));
}

#[tokio::test(start_paused = true)]
async fn a_request_has_the_newest_certificate() {
    let (node, _session, grant) = node_and_grant().await;
    let (http, sent) = scripted(&grant, |_| Ok(Response::default()));
    let fresh = certificate_for(TTL, "fresh");
    node.script().certificate.clone_from(&fresh);
    grant.certify().await.unwrap();
    post(&http, GATEWAY).await.unwrap();
    let request = sent.lock().unwrap().remove(0);
    assert_eq!(request.headers()["epoch-certificate"], fresh);
}
